// Formats numbers, times and user data as text.

/** Bytes from the API: text, binary data, or the start of something longer.
 * @typedef {string | {base64: string} | {start: string | {base64: string}, size: number}} Data */

const THREE_DIGITS = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

/** @param {number} value */
export function count(value) {
    return Math.round(value).toLocaleString("en");
}

/** @param {number} value @param {string} noun In the singular. */
export function counted(value, noun) {
    return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** @param {number} value */
export function percent(value) {
    return `${THREE_DIGITS.format(value * 100)}%`;
}

/** @param {number} value @param {[string, number][]} units In ascending order. */
function scaled(value, units) {
    const [name, size] = units.findLast(([, size]) => value >= size) ?? units[0];
    return `${THREE_DIGITS.format(value / size)} ${name}`;
}

/** @param {number} value */
export function size(value) {
    return scaled(
        value,
        ["B", "KiB", "MiB", "GiB", "TiB"].map((name, power) => [name, 1024 ** power]),
    );
}

/** @param {number} ms */
export function duration(ms) {
    return scaled(ms, [
        ["µs", 0.001],
        ["ms", 1],
        ["s", 1e3],
        ["min", 6e4],
        ["h", 3.6e6],
        ["d", 8.64e7],
    ]);
}

/** @param {number} unixMs */
export function time(unixMs) {
    return new Date(unixMs).toLocaleString([], { dateStyle: "medium", timeStyle: "medium" });
}

/** Makes control characters, and those that reorder or hide text, visible. @param {string} text */
export function visible(text) {
    return text.replace(/(?![\n\t\u200d])[\p{Cc}\p{Cf}]/gu, (found) => `\\u{${found.codePointAt(0)?.toString(16)}}`);
}

/** @param {string} binary One byte per character. */
export function escapeBytes(binary) {
    return binary.replace(/[^ -[\]-~]/g, (byte) => `\\x${byte.charCodeAt(0).toString(16).padStart(2, "0")}`);
}

/** @param {Data} value @returns {string} */
export function data(value) {
    if (typeof value === "string") return visible(value);
    return "base64" in value ? escapeBytes(atob(value.base64)) : `${data(value.start)}… (${size(value.size)})`;
}

/** @param {string} base64 @param {boolean} [isCut] Whether it may end within a character. @returns {Data} */
export function fromBase64(base64, isCut = false) {
    const bytes = Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0));
    try {
        return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes, { stream: isCut });
    } catch {
        return { base64 };
    }
}
