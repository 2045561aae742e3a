// The slow log of this node.

import { get } from "./api.js";
import { card, code, note, table, timestamp, update } from "./dom.js";
import { data, duration, visible } from "./format.js";

/**
 * @typedef {{threshold_us: ?number, entries: {time_ms: number, duration_us: number,
 *   command: import("./format.js").Data[], client: string, client_name: string}[]}} SlowLog
 */

/** @type {import("./main.js").View} */
export function slowLog(root) {
    return async () => {
        /** @type {SlowLog} */
        const { threshold_us: threshold, entries } = await get("v1/slowlog");
        const rows = entries.map((entry) => [
            duration(entry.duration_us / 1000),
            code(entry.command.map(data).join(" ")),
            timestamp(entry.time_ms),
            visible(`${entry.client} ${entry.client_name}`),
        ]);
        const title =
            threshold === null
                ? "The slow log is off"
                : `Redis commands slower than ${duration(threshold / 1000)} on this node`;
        const list = rows.length
            ? table("Slow commands", ["Duration", "Command", "Time", "Client"], rows)
            : note("None.");
        update(root, card(title, list, note("CONFIG SET slowlog-log-slower-than sets the threshold in microseconds.")));
    };
}
