// The ring view: which members own each partition, and the progress of a rebalance.

import { get } from "./api.js";
import { badge, card, el, note, svg, table, update } from "./dom.js";
import { count, duration, percent, size } from "./format.js";
import { Forbidden } from "./rights.js";

const PARTITIONS = 1024;
/** The number of `member-N` classes. */
const COLOURS = 8;
const COPIES_DRAWN_MAX = 3;
const STRONG_NOTE =
    "In strong mode, every voter has all ordinary keys, and the overview shows the roles. " +
    "The ring places only leaderless keyspaces, jobs and blobs.";

/**
 * @typedef {{epoch: number, members: import("./api.js").Member[],
 *   partitions: {first: number, last: number, replicas: string[]}[]}} Ring
 * @typedef {{partitions: number, keys: number, bytes: number}} Load
 * @typedef {{moves: Load, members: {id: string, gets: Load, gives: Load}[]}} Plan
 */

/** @param {number} radius @param {number} partition */
function point(radius, partition) {
    const angle = (2 * Math.PI * partition) / PARTITIONS;
    return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
}

/** Draws one circle per copy, with the first replicas outermost. @param {Ring} ring */
function drawing(ring) {
    const paths = ring.members.map((member, index) => {
        const arcs = ring.partitions.flatMap(({ first, last, replicas }) => {
            const copy = replicas.indexOf(member.id);
            if (copy < 0 || copy >= COPIES_DRAWN_MAX) return [];
            // An arc cannot be a full circle, so each is drawn in two halves.
            const radius = 92 - 14 * copy;
            const arc = (/** @type {number} */ end) => `A${radius} ${radius} 0 0 1 ${point(radius, end)}`;
            return `M${point(radius, first)}${arc((first + last + 1) / 2)}${arc(last + 1)}`;
        });
        const opacity = member.state === "alive" ? 1 : 0.2;
        return svg(
            "path",
            { class: `member-${index % COLOURS}`, d: arcs.join(""), opacity },
            svg("title", {}, member.id),
        );
    });
    const attributes = {
        class: "ring",
        viewBox: "-100 -100 200 200",
        role: "img",
        "aria-label": "Partitions by owner",
    };
    return svg("svg", attributes, ...paths, svg("text", { y: 3 }, `${count(PARTITIONS)} partitions`));
}

/** @param {Plan} plan @param {import("./api.js").Status["rebalance"]} own */
function rebalance({ moves }, own) {
    if (!moves.partitions && !own) return [note("No data is moving.")];
    const total = `${count(moves.partitions)} partition copies remain to be sent, about ${size(moves.bytes)}.`;
    if (!own) return [el("p", {}, total)];
    const { partitions_moved: moved, partitions_left: left, left_ms: leftMs } = own;
    const text = `This node has moved ${count(moved)} of ${count(moved + left)} partitions`;
    const bar = el("progress", { value: moved, max: moved + left, "aria-label": "Progress of this node" });
    return [el("p", {}, total), el("p", {}, bar, leftMs ? `${text}, about ${duration(leftMs)} left.` : `${text}.`)];
}

/** @type {import("./main.js").View} */
export function ring(root) {
    return async (status) => {
        if (!status) throw new Forbidden();
        /** @type {[Ring, Plan]} */
        const [ring, plan] = await Promise.all([get("v1/ring"), get("v1/plan")]);
        const copies = ring.members.reduce((sum, member) => sum + member.partitions, 0) || 1;
        const rows = ring.members.map(({ id, state, weight, partitions }, index) => {
            const complete = Math.max(
                0,
                partitions - (plan.members.find((member) => member.id === id)?.gets.partitions ?? 0),
            );
            const bar = el("progress", { value: partitions ? complete / partitions : 1, "aria-hidden": "true" });
            return [
                el("span", {}, el("span", { class: `member-${index % COLOURS}`, "aria-hidden": "true" }, "■ "), id),
                badge(state),
                count(weight),
                percent(partitions / copies),
                state === "alive" ? el("span", {}, bar, `${count(complete)} of ${count(partitions)}`) : "–",
            ];
        });
        const owners = table("Owners", ["Node", "State", "Weight", "Share", "Complete partitions"], rows);
        update(
            root,
            ...(status.mode === "strong" ? [note(STRONG_NOTE)] : []),
            el(
                "div",
                { class: "split" },
                card(
                    `Epoch ${ring.epoch}`,
                    drawing(ring),
                    note("Each circle is one copy. The outer one is the first replica."),
                ),
                el(
                    "div",
                    { class: "stack" },
                    card("Rebalance", ...rebalance(plan, status.rebalance)),
                    card("Owners", owners),
                ),
            ),
        );
    };
}
