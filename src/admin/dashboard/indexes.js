// The search indexes, with their size, progress and errors.

import { get } from "./api.js";
import { badge, card, code, note, table, update } from "./dom.js";
import { count, percent, size, visible } from "./format.js";

/**
 * @typedef {{documents: number, bytes: number, progress: number, lacks_memory: boolean, failures: number,
 *   last_failure: ?{key: string, reason: string}}} IndexStatus
 * @typedef {{name: string, key_type: string, prefixes: string[], status?: IndexStatus, error?: string}} Index
 */

const COLUMNS = ["Name", "Type", "Prefixes", "State", "Documents", "Memory", "Failures", "Last error"];

/** @param {IndexStatus} status */
function state({ progress, lacks_memory }) {
    if (progress === 1) return badge("active");
    return `${percent(progress)} indexed${lacks_memory ? ", out of memory" : ""}`;
}

/** @param {Index} index */
function indexRow({ name, key_type, prefixes, status, error }) {
    const range = prefixes.includes("") ? "all keys" : code(prefixes.map(visible).join(" "));
    const head = [visible(name), key_type, range];
    if (!status) return [...head, badge("unreachable"), "–", "–", "–", visible(error ?? "")];
    const { documents, bytes, failures, last_failure } = status;
    const last = last_failure ? visible(`${last_failure.key}: ${last_failure.reason}`) : "–";
    return [...head, state(status), count(documents), size(bytes), count(failures), last];
}

/** @type {import("./main.js").View} */
export function indexes(root) {
    return async () => {
        /** @type {{indexes: Index[], total: number}} */
        const { indexes, total } = await get("v1/indexes");
        if (!total) return update(root, note("There are no search indexes. Create one with FT.CREATE."));
        const omitted = total > indexes.length ? [note(`${count(total - indexes.length)} more are not shown.`)] : [];
        update(root, card("Search indexes", table("Search indexes", COLUMNS, indexes.map(indexRow)), ...omitted));
    };
}
