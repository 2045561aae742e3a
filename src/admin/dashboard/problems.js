// The cluster's problems, grouped by kind, each with its effect and what to do.

import { el, note, withCode } from "./dom.js";
import { count, visible } from "./format.js";

const MESSAGES_SHOWN_MAX = 4;
export const NO_MAJORITY = /^the cluster has no majority/;

/** @typedef {{severity: string, message: string, nodes: string[]}} Problem */

/** The first pattern that matches a message gives its title and advice. @type {[RegExp, string, string][]} */
const KINDS = [
    [
        /^set aside: /,
        "Files were set aside",
        "They may hold acknowledged writes that the cluster lacks. Check them before you remove them.",
    ],
    [/^another cluster is named /, "Two clusters have the same name", "Their clients may see different data."],
    [
        /^shard .*the replicas differ/,
        "Replicas differ",
        "Unless the differing replica is copied again, a change of leader can change what clients read.",
    ],
    [/^backup: /, "The latest backup failed", "Check that the backup directory is writable and has free space."],
    [
        NO_MAJORITY,
        "The cluster has no majority",
        "Reads and writes fail until a majority of the voters is back. Start the members that are down.",
    ],
    [
        /^the cluster tolerates no failure/,
        "The cluster tolerates no failure",
        "Run at least three nodes with a data directory, and a replication factor of at least 3.",
    ],
    [
        /^disk: too little space for blobs/,
        "A disk is nearly full",
        "The member accepts no more blob chunks. Free some space, or delete blobs.",
    ],
    [
        /disk: .*(full|space)/i,
        "A disk is full",
        "Writes go to the other replicas, and fail if none has room. Free some space: the member recovers by itself.",
    ],
    [/disk: /, "A disk is failing", "Check the member's disk and its log."],
    [
        /^shard .*(no leader|cannot commit)/,
        "A shard cannot commit",
        "Requests for its keys fail until a majority of its voters is back. Start the members that are down.",
    ],
    [
        /^`.*` is down/,
        "A member is down",
        "Start it again. If it is gone for good, remove it with trellis-cli forget.",
    ],
    [/^`.*` does not answer/, "A member does not answer", "Its problems and figures are missing from this page."],
    [
        /lacks? a copy/,
        "Copies are missing",
        "Some data has fewer copies than it should. Stop no other member until they are restored.",
    ],
    [
        /its link is relayed/,
        "A link is relayed",
        "A third member carries all traffic between the two. Check the firewalls and advertised addresses.",
    ],
    [/its link is reversed/, "A link works in one direction only", "Check the firewalls and advertised addresses."],
];

/** @param {Problem} problem */
function item({ message, nodes }) {
    const source = nodes.length ? el("span", { class: "muted" }, ` (reported by ${nodes.join(", ")})`) : "";
    return el("li", {}, ...withCode(visible(message.replace(/^(disk|backup|set aside): /, ""))), source);
}

/** @param {string} title @param {string} advice @param {Problem[]} problems */
function group(title, advice, problems) {
    const [shown, folded] = [problems.slice(0, MESSAGES_SHOWN_MAX), problems.slice(MESSAGES_SHOWN_MAX)];
    const summary = el("summary", {}, `${count(folded.length)} more`);
    return el(
        "section",
        { class: `card problem ${problems[0].severity === "error" ? "bad" : "warn"}` },
        el("h2", {}, title),
        el("ul", {}, ...shown.map(item)),
        folded.length ? el("details", {}, summary, el("ul", {}, ...folded.map(item))) : "",
        advice && note(advice),
    );
}

/** @param {Problem[]} problems Errors come first. */
export function problemList(problems) {
    /** @type {Map<string, [string, Problem[]]>} */
    const groups = new Map();
    for (const problem of problems) {
        const other = problem.severity === "error" ? "Needs attention" : "Warnings";
        const [, title = other, advice = ""] = KINDS.find(([pattern]) => pattern.test(problem.message)) ?? [];
        groups.set(title, [advice, [...(groups.get(title)?.[1] ?? []), problem]]);
    }
    const cards = [...groups].map(([title, [advice, members]]) => group(title, advice, members));
    if (!cards.length) cards.push(el("section", { class: "card problem good" }, el("h2", {}, "No problems")));
    return el("div", { class: "problems", role: "region", "aria-label": "Problems" }, ...cards);
}
