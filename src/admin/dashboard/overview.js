// The overview: the cluster's problems, members and charts.

import { get, readiness } from "./api.js";
import { charts } from "./charts.js";
import { badge, card, code, el, failure, note, table, tile, update } from "./dom.js";
import { count, duration, size, time, visible } from "./format.js";
import { NO_MAJORITY, problemList } from "./problems.js";
import { Forbidden } from "./rights.js";

const COLUMNS = ["Node", "State", "Address", "Zone", "Path", "Round trip", "Partitions", "Keys", "Memory", "Dashboard"];
const STRONG_COLUMNS = COLUMNS.flatMap((name) => (name === "Partitions" ? ["Role", "Lag"] : name));
/** Each poll repeats the newest points, which a slow member may have been missing from. */
const OVERLAP_MS = 10_000;
const POINTS_MAX = 150;

/**
 * @typedef {import("./charts.js").Point} Point
 * @typedef {{id: string, error: ?string, keys: ?number, memory_max_bytes: ?number, history: Point[]}} Figures
 * @typedef {{now_ms: number, problems: import("./problems.js").Problem[], history: Point[],
 *   members: Figures[]}} Cluster
 */

/** Fetches only the recent points, and keeps the earlier ones. @param {Cluster} [before] */
async function fetchCluster(before) {
    const since = before ? before.now_ms - OVERLAP_MS : 0;
    const cluster = /** @type {Cluster} */ (await get(`v1/cluster?since=${since}`));
    /** @param {{history: Point[]}} latest @param {{history: Point[]}} [earlier] */
    function extend(latest, earlier) {
        const kept = earlier?.history.filter((point) => point.at_ms <= since) ?? [];
        latest.history = [...kept, ...latest.history].slice(-POINTS_MAX);
    }
    extend(cluster, before);
    for (const member of cluster.members) {
        if (!member.error) extend(member, before?.members.find(({ id }) => id === member.id));
    }
    return cluster;
}

/** @param {Figures} [figures] */
function usage(figures) {
    const [bytes, limit] = [figures?.history.at(-1)?.memory_bytes, figures?.memory_max_bytes];
    const memory = bytes === undefined ? "–" : size(bytes) + (limit ? ` of ${size(limit)}` : "");
    return [typeof figures?.keys === "number" ? count(figures.keys) : "–", memory];
}

/** @param {import("./api.js").Member} member @param {import("./api.js").Status} status @param {Figures} [figures] */
function memberRow(member, { node_id: ownId, mode }, figures) {
    const state = member.state === "alive" && member.leaving ? "leaving" : member.state;
    const link = member.admin ? el("a", { href: `${location.protocol}//${member.admin}/` }, member.admin) : "off";
    const dashboard = member.id === ownId ? "this node" : link;
    const address = member.outbound_only ? "outbound-only" : member.address;
    const path = member.relay ? `relayed by ${member.relay}` : (member.path ?? "none");
    const rtt = member.rtt_ms === null ? "–" : duration(member.rtt_ms);
    const reach = member.id === ownId ? ["–", "–"] : [path, rtt];
    const lag = typeof member.lag === "number" ? count(member.lag) : "–";
    const share = mode === "strong" ? [member.role ?? "–", lag] : [count(member.partitions)];
    const load = [...share, ...usage(figures)];
    return [member.id, badge(state), address, member.zone ?? "–", ...reach, ...load, dashboard];
}

/** The status names the last known leader, even if it cannot serve. @param {import("./api.js").Status} status */
function leaderTile({ leader, members, problems }) {
    const isAlive = members.some(({ id, state }) => id === leader && state === "alive");
    const canServe = leader && isAlive && !problems.some((problem) => NO_MAJORITY.test(problem));
    return canServe ? tile("Leader", leader) : tile("Leader", "none", "bad");
}

/** In strong mode, the ring's counts appear only while it has work to do. @param {import("./api.js").Status} status */
function replicationTiles(status) {
    const { failures_tolerated: tolerated, under_replicated_partitions: lacking, hints_pending: hints } = status;
    const isStrong = status.mode === "strong";
    // Until a strong cluster has formed, it has no leader and every partition counts as lacking.
    const isLacking = lacking > 0 && status.leader !== null;
    return [
        typeof tolerated === "number" ? tile("Failures tolerated", count(tolerated), tolerated ? "good" : "warn") : "",
        isLacking || !isStrong ? tile("Under-replicated", count(lacking), lacking ? "warn" : "good") : "",
        hints || !isStrong ? tile("Hints on this node", count(hints)) : "",
    ];
}

/** @param {?import("./api.js").Backup | undefined} backup @param {number} nowMs */
function backupLine(backup, nowMs) {
    const line = el("div", { class: "card backup" }, el("span", { class: "muted" }, "Last scheduled backup: "));
    if (typeof backup?.time !== "number") {
        line.append(backup ? el("strong", { class: "bad" }, "none has succeeded") : "none");
        return line;
    }
    const age = el("strong", {}, `${duration(Math.max(1000, nowMs - backup.time))} ago`);
    line.append(age, ` (${time(backup.time)}), on ${backup.node}`);
    if (backup.path) line.append(" in ", code(visible(backup.path)));
    return line;
}

/** What the health check tells anybody, for a user who may not see the status. */
async function publicSummary() {
    const { ready, reason, problems = [] } = await readiness();
    const state = ready ? el("p", { class: "good" }, "Ready.") : el("p", { class: "bad" }, `Not ready: ${reason}`);
    const faults = problems.filter((problem) => problem !== reason).map((problem) => note(visible(problem)));
    return [failure(new Forbidden()), card("This node", state, ...faults)];
}

/** @param {import("./api.js").Status} status @param {Cluster} [cluster] */
function summary(status, cluster) {
    const members = status.members.filter((member) => member.state !== "left");
    const alive = members.filter((member) => member.state === "alive").length;
    const byId = new Map(cluster?.members.map((member) => [member.id, member]));
    const rows = status.members.map((member) => memberRow(member, status, byId.get(member.id)));
    return [
        el(
            "div",
            { class: "tiles" },
            tile("Mode", status.mode),
            status.mode === "strong" ? leaderTile(status) : "",
            tile("Members alive", `${alive} of ${members.length}`, alive < members.length ? "bad" : "good"),
            ...replicationTiles(status),
            tile("Uptime of this node", duration(status.uptime_ms)),
        ),
        backupLine(status.last_backup, cluster?.now_ms ?? Date.now()),
        card("Members", table("Members", status.mode === "strong" ? STRONG_COLUMNS : COLUMNS, rows)),
    ];
}

/** @type {import("./main.js").View} */
export function overview(root) {
    const [top, plots, scope] = [el("div", { class: "stack" }), el("div", { class: "charts" }), el("select")];
    const chooser = el("label", { class: "toggle", hidden: "" }, "Charts for", scope);
    /** @type {Cluster | undefined} */
    let cluster;

    function draw() {
        if (!cluster) return;
        const options = cluster.members.map(({ id }) => el("option", { value: id }, id));
        const covered = cluster.members.filter(({ error }) => !error).length;
        const all = covered < options.length ? `${covered} of ${options.length} members` : "the whole cluster";
        update(scope, el("option", { value: "" }, all), ...options);
        const { history } = cluster.members.find(({ id }) => id === scope.value) ?? cluster;
        update(plots, ...charts(history, cluster.now_ms));
        chooser.hidden = false;
    }

    scope.addEventListener("change", draw);
    root.append(top, chooser, plots);
    return async (status) => {
        if (!status) return update(top, ...(await publicSummary()));
        let problems;
        try {
            cluster = await fetchCluster(cluster);
            problems = [problemList(cluster.problems)];
        } catch (error) {
            problems = [failure(error)];
        }
        update(top, ...problems, ...summary(status, cluster));
        draw();
    };
}
