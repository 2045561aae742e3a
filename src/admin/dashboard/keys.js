// The key browser: finds keys by prefix, and shows a key's content and each replica's version.

import { get } from "./api.js";
import { badge, button, card, code, el, failure, form, loader, note, table } from "./dom.js";
import { count, data, duration, escapeBytes, size, visible } from "./format.js";

const PAGE_KEYS = 100;
const DATABASES = 16;
/** The node may return empty pages. After this many, the user decides whether to continue. */
const EMPTY_PAGES_MAX = 10;
/** @type {Record<string, string[]>} */
const HEADINGS = {
    hash: ["Field", "Value"],
    list: ["Element"],
    set: ["Member"],
    zset: ["Member", "Score"],
    stream: ["ID", "Fields"],
};

/**
 * @typedef {import("./format.js").Data} Data
 * @typedef {{name: string, encoded: string, db: string}} Key
 * @typedef {{keys: {key: ?string, path: ?string}[], cursor: ?string}} KeyPage
 * @typedef {{type: string, length: number, ttl_ms: ?number, rows: Data[][], cursor: ?string}} Content
 * @typedef {{partition: number, replicas: {id: string, copy: string, version: ?string}[]}} Placement
 */

/** @param {KeyPage["keys"][0]} listed @param {string} db @returns {Key} */
function keyOf({ key, path }, db) {
    const encoded = path?.replace(/.*[/=]/, "") ?? "";
    const binary = encoded.replace(/%(..)/g, (_, hex) => String.fromCharCode(parseInt(hex, 16)));
    return { name: key === null ? escapeBytes(binary) : visible(key) || "(empty)", encoded, db };
}

/** @param {Content} content */
function rowsOf({ type, rows }) {
    if (!(type in HEADINGS)) return el("pre", { tabindex: 0 }, data(rows[0][0]));
    const fields = (/** @type {Data[]} */ cells) =>
        cells.map((cell, at) => data(cell) + (at % 2 ? "\n" : " = ")).join("");
    const cells = rows.map((row) => (type === "stream" ? [data(row[0]), fields(row.slice(1))] : row.map(data)));
    return table(
        "Content",
        HEADINGS[type],
        cells.map((row) => row.map(code)),
    );
}

/** @param {Key} key */
async function replicas({ encoded, db }) {
    if (/^\.\.?$/.test(encoded)) return note("Browsers cannot request the replicas of this key. Use trellis-cli ring.");
    /** @type {Placement} */
    const placement = await get(`v1/ring/${encoded}?db=${db}`);
    const versions = new Set(placement.replicas.filter(({ copy }) => copy !== "unreachable").map((it) => it.version));
    const rows = placement.replicas.map(({ id, copy, version }) => [id, badge(copy), code(version ?? "–")]);
    const verdict = versions.size > 1 ? el("p", { class: "warn" }, "The replicas differ.") : "";
    const title = `Replicas of partition ${placement.partition}`;
    return card(title, verdict, table("Replicas", ["Node", "Copy", "Version"], rows));
}

/** @type {import("./main.js").View} */
export function keys(root) {
    const prefix = el("input", { type: "search", autocapitalize: "off", spellcheck: "false" });
    const database = el("select", {}, ...Array.from({ length: DATABASES }, (_, db) => el("option", {}, String(db))));
    const [results, details] = [el("div", { class: "card" }), el("div", { class: "stack" })];
    const [loadResults, loadDetails] = [loader(results), loader(details)];

    /** @param {Key} key @param {string} cursor */
    async function content(key, cursor) {
        /** @type {Content} */
        const page = await get(`v1/inspect?key=${key.encoded}&db=${key.db}&cursor=${cursor}`);
        const length = page.type in HEADINGS ? `length ${count(page.length)}` : size(page.length);
        const expiry = page.ttl_ms === null ? "no expiry" : `expires in ${duration(page.ttl_ms)}`;
        const next = page.cursor;
        const more = next
            ? el(
                  "p",
                  {},
                  button("Next page", () => show(key, next)),
              )
            : "";
        return card(key.name, note(`${page.type} · ${length} · ${expiry}`), rowsOf(page), more);
    }

    /** @param {Key} key @param {string} cursor */
    function show(key, cursor) {
        return loadDetails(() => Promise.all([content(key, cursor), replicas(key)].map((part) => part.catch(failure))));
    }

    /** @param {Key} key */
    function item(key) {
        const link = el("a", { href: "#keys" }, code(key.name));
        link.addEventListener("click", async (event) => {
            event.preventDefault();
            results.querySelector("[aria-current]")?.removeAttribute("aria-current");
            link.setAttribute("aria-current", "true");
            await show(key, "");
            details.focus();
        });
        return el("li", {}, link);
    }

    /** @param {string} text @param {string} db @param {string} cursor */
    function search(text, db, cursor) {
        return loadResults(async () => {
            /** @type {KeyPage} */
            let page = { keys: [], cursor };
            for (let tries = 0; !page.keys.length && page.cursor !== null && tries < EMPTY_PAGES_MAX; tries++) {
                page = await get(
                    `v1/kv?prefix=${encodeURIComponent(text)}&db=${db}&limit=${PAGE_KEYS}&cursor=${page.cursor}`,
                );
            }
            const found = page.keys.map((listed) => keyOf(listed, db));
            found.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
            const next = page.cursor;
            return [
                found.length
                    ? el("ul", { class: "keys" }, ...found.map(item))
                    : note(next ? "No keys so far." : "No keys."),
                next ? button("More keys", () => search(text, db, next)) : "",
            ];
        });
    }

    const submit = () => search(prefix.value, database.value, "");
    database.addEventListener("change", submit);
    details.append(note("Select a key to see its content and replicas."));
    root.append(
        form(submit, "Search", { Prefix: prefix, Database: database }),
        el("div", { class: "split" }, results, details),
    );
    submit();
}
