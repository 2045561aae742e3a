// The overview: cluster health, members, and this node's charts.

import { chart } from "./charts.js";
import { badge, card, el, failure, table, update } from "./dom.js";
import { count, duration, percent, size } from "./format.js";
import { latest } from "./metrics.js";

/** @param {string} label @param {string} value @param {string} [tone] */
function tile(label, value, tone = "") {
    return el("div", { class: "card" }, el("span", { class: "muted" }, label), el("strong", { class: tone }, value));
}

/** @param {import("./api.js").Member} member @param {string} ownId */
function memberRow(member, ownId) {
    const state = member.state === "alive" && member.leaving ? "leaving" : member.state;
    const link = member.admin ? el("a", { href: `${location.protocol}//${member.admin}/` }, member.admin) : "off";
    const dashboard = member.id === ownId ? "this node" : link;
    const address = member.outbound_only ? "outbound-only" : member.address;
    const path = member.relay ? `relayed by ${member.relay}` : (member.path ?? "none");
    const rtt = member.rtt_ms === null ? "–" : duration(member.rtt_ms);
    const reach = member.id === ownId ? ["–", "–"] : [path, rtt];
    return [member.id, badge(state), address, member.zone ?? "–", ...reach, count(member.partitions), dashboard];
}

/** @type {import("./main.js").View} */
export function overview(root) {
    return async (status) => {
        const members = status.members.filter((member) => member.state !== "left");
        const alive = members.filter((member) => member.state === "alive").length;
        const lacking = status.under_replicated_partitions;
        const problems = [...status.problems, ...status.warnings];
        if (status.not_ready && !problems.includes(status.not_ready)) problems.push(`Not ready: ${status.not_ready}`);
        const headings = ["Node", "State", "Address", "Zone", "Path", "Round trip", "Partitions", "Dashboard"];
        const limit = latest("memory_max_bytes");
        update(
            root,
            el("div", problems.length ? {} : { hidden: "" }, ...problems.map(failure)),
            el(
                "div",
                { class: "tiles" },
                tile("Members alive", `${alive} of ${members.length}`, alive < members.length ? "bad" : "good"),
                tile("Under-replicated", count(lacking), lacking ? "warn" : "good"),
                tile("Keys on this node", count(status.keys)),
                tile("Hints pending", count(status.hints_pending)),
                tile("Uptime", duration(status.uptime_ms)),
            ),
            card(
                "Members",
                table(
                    "Members",
                    headings,
                    status.members.map((member) => memberRow(member, status.node_id)),
                ),
            ),
            el(
                "div",
                { class: "charts" },
                chart("Throughput of this node", (value) => `${count(value)}/s`, [["commands", "commands"]]),
                chart("Latency", duration, [
                    ["p50", "p50"],
                    ["p99", "p99"],
                ]),
                chart("Hit rate", percent, [["hits", "hitRate"]], 1),
                chart(limit ? `Memory (limit ${size(limit)})` : "Memory", size, [
                    ["data", "memory"],
                    ["resident", "resident"],
                ]),
            ),
        );
    };
}
