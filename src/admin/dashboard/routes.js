// The view of routes and hooks.

import { pages } from "./api.js";
import { card, code, el, failure, loader, note, table, withCode } from "./dom.js";
import { count, visible } from "./format.js";

/**
 * @typedef {{id: string, type: string, url?: string, channel?: string, command?: string, signed: boolean,
 *   headers?: Record<string, string>, timeout: string, concurrency: number, retry: {attempts: number, backoff: string},
 *   retention: {done: string, dead: string}}} Route
 * @typedef {{id: string, route: string, prefix: string, events: string[], transient: boolean, warning?: string}} Hook
 */

/** @param {Route} route */
function routeRow({ id, type, url, channel, command, signed, headers, timeout, concurrency, retry, retention }) {
    const names = Object.keys(headers ?? {}).join(", ");
    const remarks = [signed && "signed", names && `headers: ${names}`].filter(Boolean).join(" · ");
    return [
        code(visible(id)),
        type,
        el("div", {}, code(visible(url ?? channel ?? command ?? "")), remarks && el("small", {}, remarks)),
        retry.attempts > 1 ? `${count(retry.attempts)}, backoff ${retry.backoff}` : "1",
        timeout,
        count(concurrency),
        `done ${retention.done}, dead ${retention.dead}`,
    ];
}

/** @param {Hook} hook */
function hookRow({ id, route, prefix, events, transient, warning }) {
    const remark = warning ? el("small", { class: "warn" }, ...withCode(visible(warning))) : "";
    return [
        code(visible(id)),
        el("div", {}, prefix ? code(visible(prefix)) : "all keys", remark),
        events.join(", "),
        code(visible(route)),
        transient ? "yes" : "no",
    ];
}

/** @template T @param {"routes" | "hooks"} name @returns {Promise<T[]>} */
async function listAll(name) {
    const all = [];
    for await (const page of pages(`v1/${name}?limit=1000`)) all.push(...page[name]);
    return all;
}

async function routesCard() {
    const rows = (await listAll("routes")).map(routeRow);
    const headings = ["Route", "Type", "Destination", "Attempts", "Timeout", "Concurrency", "Retention"];
    const empty = note("There are no routes. Create one with trellis-cli route put.");
    return card("Routes", rows.length ? table("Routes", headings, rows) : empty);
}

async function hooksCard() {
    const rows = (await listAll("hooks")).map(hookRow);
    if (!rows.length) return card("Hooks", note("There are no hooks. Create one with trellis-cli hook put."));
    return card(
        "Hooks",
        table("Hooks", ["Hook", "Key prefix", "Events", "Route", "Transient"], rows),
        note("Undelivered and dead events are jobs in the collection _hooks."),
    );
}

/** @type {import("./main.js").View} */
export function routes(root) {
    loader(root)(async () => [await routesCard(), await hooksCard().catch(failure)]);
}
