// Draws line charts of the history that the nodes keep.

import { el, svg } from "./dom.js";
import { count, duration, percent, size } from "./format.js";

const WINDOW_MS = 300_000;
/** A line is interrupted if there is no point for this long. A value this old is no longer shown as current. */
const GAP_MS = 10_000;

/**
 * @typedef {{at_ms: number, commands_per_s: number, p50_ms: ?number, p99_ms: ?number, hit_rate: ?number,
 *   memory_bytes: number, resident_bytes: number}} Point
 * @typedef {{title: string, format: (value: number) => string, series: Record<string, keyof Point>,
 *   top?: number}} Chart `series` has each line's field by label. `top` fixes the end of the scale.
 */

/** @type {Chart[]} */
const CHARTS = [
    { title: "Throughput", format: (value) => `${count(value)}/s`, series: { commands: "commands_per_s" } },
    { title: "Latency", format: duration, series: { p50: "p50_ms", p99: "p99_ms" } },
    { title: "Hit rate", format: percent, series: { hits: "hit_rate" }, top: 1 },
    { title: "Memory", format: size, series: { data: "memory_bytes", resident: "resident_bytes" } },
];

/** @param {Point[]} points @param {number} nowMs @param {keyof Point} field @param {number} top */
function path(points, nowMs, field, top) {
    const steps = points.map((point, index) => {
        const [value, before] = [point[field], points[index - 1]];
        if (value === null) return "";
        const isJoined = before && before[field] !== null && point.at_ms - before.at_ms < GAP_MS;
        const position = `${100 - (100 * (nowMs - point.at_ms)) / WINDOW_MS} ${100 - (100 * value) / top}`;
        return isJoined ? `L${position}` : `M${position}h0`;
    });
    return steps.join("");
}

/** @param {Chart} chart @param {Point[]} points @param {number} nowMs */
function chart({ title, format, series, top: fixedTop }, points, nowMs) {
    const fields = Object.values(series);
    const values = fields.flatMap((field) => points.map((point) => point[field] ?? 0));
    const top = fixedTop ?? (Math.max(0, ...values) * 1.1 || 1);
    const latest = points.findLast((point) => nowMs - point.at_ms < GAP_MS);
    const legend = Object.entries(series).map(([label, field], index) => {
        const value = latest?.[field] ?? null;
        const figure = el("strong", {}, value === null ? "–" : format(value));
        return el("span", { class: `series-${index}` }, `${label} `, figure);
    });
    const lines = fields.map((field, at) => svg("path", { class: `series-${at}`, d: path(points, nowMs, field, top) }));
    return el(
        "section",
        { class: "card" },
        el("div", { class: "chart-head" }, el("h2", {}, title), el("div", { class: "legend" }, ...legend)),
        el("div", { class: "axis" }, format(top)),
        svg(
            "svg",
            { class: "plot", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
            svg("path", { class: "grid", d: "M0 0h100M0 50h100M0 100h100" }),
            ...lines,
        ),
        el("div", { class: "axis" }, el("span", {}, `${WINDOW_MS / 60_000} min ago`), el("span", {}, "now")),
    );
}

/** @param {Point[]} history Oldest first. @param {number} nowMs By the node's clock. */
export function charts(history, nowMs) {
    const points = history.filter((point) => nowMs - point.at_ms <= WINDOW_MS);
    return CHARTS.map((kind) => chart(kind, points, nowMs));
}
