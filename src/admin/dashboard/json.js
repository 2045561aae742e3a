// Handles JSON as text. Parsing and serializing it would round large numbers, reorder keys and drop repeated ones.

import { el } from "./dom.js";
import { data, visible } from "./format.js";

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;
/** Deeper levels are not indented further, so that the result's size stays linear in the input's. */
const INDENT_LEVELS_MAX = 20;

/** Splits valid JSON into tokens. A bracket has the depth of the value that it delimits. @param {string} text */
function tokens(text) {
    let depth = 0;
    return Array.from(text.matchAll(TOKEN), ({ 0: token, index }) => {
        if (token === "}" || token === "]") depth--;
        return { token, index, depth: token === "{" || token === "[" ? depth++ : depth };
    });
}

/** @param {string} text @returns {?string} The text with indentation, or null unless it is a JSON object or array. */
function indented(text) {
    try {
        if (!(JSON.parse(text) instanceof Object)) return null;
    } catch {
        return null;
    }
    const parts = tokens(text).map(({ token, depth }, at, all) => {
        const startsLine = token === "}" || token === "]" || ["{", "[", ","].includes(all[at - 1]?.token);
        const indent = startsLine ? `\n${"  ".repeat(Math.min(depth, INDENT_LEVELS_MAX))}` : "";
        return indent + (token === ":" ? ": " : token);
    });
    return parts.join("");
}

/** @param {string} object A valid JSON object. @param {string} name @returns {string} The text of one of its values. */
export function memberText(object, name) {
    const outer = tokens(object).filter(({ depth }) => depth <= 1);
    const colon = outer.findIndex(({ token }, at) => token === ":" && outer[at - 1].token === JSON.stringify(name));
    const end = outer.find(({ token, depth }, at) => at > colon && (token === "," || depth === 0));
    return object.slice(outer[colon].index + 1, end?.index).trim();
}

/** Shows a value. JSON is formatted, with a switch to the stored text. @param {import("./format.js").Data} value */
export function valueBlock(value) {
    const formatted = typeof value === "string" ? indented(value) : null;
    const block = el("pre", { tabindex: 0 }, data(formatted ?? value));
    if (formatted === null || formatted === value) return block;
    const toggle = el("input", { type: "checkbox", checked: "" });
    toggle.addEventListener("change", () => (block.textContent = toggle.checked ? visible(formatted) : data(value)));
    return el("div", {}, block, el("label", { class: "toggle" }, toggle, "Format JSON"));
}
