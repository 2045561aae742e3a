// Draws line charts of the sampled metrics.

import { el, svg } from "./dom.js";
import { WINDOW_MS, history } from "./metrics.js";

/** A line is interrupted if no sample was taken for this long. */
const GAP_MS = 10_000;

/** @typedef {keyof import("./metrics.js").Point} Field */

/** @param {Field} field @param {number} top */
function path(field, top) {
    const now = history.at(-1)?.at ?? 0;
    const steps = history.map((point, index) => {
        if (!Number.isFinite(point[field])) return "";
        const before = history[index - 1];
        const isJoined = before && Number.isFinite(before[field]) && point.at - before.at < GAP_MS;
        const position = `${100 - (100 * (now - point.at)) / WINDOW_MS} ${100 - (100 * point[field]) / top}`;
        return isJoined ? `L${position}` : `M${position}h0`;
    });
    return steps.join("");
}

/**
 * @param {string} title
 * @param {(value: number) => string} format
 * @param {[string, Field][]} series The label and field of each line.
 * @param {number} [fixedTop] The end of the scale, if it does not follow the values.
 */
export function chart(title, format, series, fixedTop) {
    const values = series.flatMap(([, field]) => history.map((point) => point[field])).filter(Number.isFinite);
    const top = fixedTop ?? (Math.max(0, ...values) * 1.1 || 1);
    const legend = series.map(([label, field], index) => {
        const value = history.at(-1)?.[field] ?? NaN;
        return el(
            "span",
            { class: `series-${index}` },
            `${label} `,
            el("strong", {}, Number.isFinite(value) ? format(value) : "–"),
        );
    });
    return el(
        "section",
        { class: "card" },
        el("div", { class: "chart-head" }, el("h2", {}, title), el("div", { class: "legend" }, ...legend)),
        el("div", { class: "axis" }, format(top)),
        svg(
            "svg",
            { class: "plot", viewBox: "0 0 100 100", preserveAspectRatio: "none", "aria-hidden": "true" },
            svg("path", { class: "grid", d: "M0 0h100M0 50h100M0 100h100" }),
            ...series.map(([, field], index) => svg("path", { class: `series-${index}`, d: path(field, top) })),
        ),
        el("div", { class: "axis" }, el("span", {}, `${WINDOW_MS / 60_000} min ago`), el("span", {}, "now")),
    );
}
