// Requests to this node's HTTP API. Credentials stay in memory, so they last until the page is closed or reloaded.

import { Forbidden } from "./rights.js";

const TIMEOUT_MS = 8000;
/** The node may return short or empty pages. After this many, the user decides whether to continue. */
const SPARSE_PAGES_MAX = 20;

/**
 * @typedef {{id: string, address: string, admin: ?string, state: string, leaving: boolean, zone: ?string,
 *   weight: number, partitions: number, holds: number, outbound_only: boolean, path: ?string, relay: ?string,
 *   rtt_ms: ?number, role?: ?string, lag?: ?number}} Member
 * @typedef {{time: ?number, node: string, path: ?string, error: ?string}} Backup
 * @typedef {{node_id: string, cluster: string, version: string, uptime_ms: number, not_ready: ?string,
 *   mode: string, leader: ?string, failures_tolerated?: ?number, problems: string[], last_backup?: ?Backup,
 *   members: Member[], keys: number, hints_pending: number, under_replicated_partitions: number,
 *   blobs: {chunks: number, missing_chunks: number, lost: string[]},
 *   rebalance: ?{partitions_left: number, partitions_moved: number, left_ms: ?number}}} Status
 */

let authorization = "";

/** An error response, other than a lack of rights. */
export class ApiError extends Error {
    /** @param {number} status @param {string} message */
    constructor(status, message) {
        super(message);
        this.status = status;
    }
}

/** @param {unknown} error */
export function needsLogin(error) {
    return error instanceof ApiError && [401, 429].includes(error.status);
}

/** @param {string} user @param {string} password */
export function setCredentials(user, password) {
    authorization = `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`${user}:${password}`)))}`;
}

export function clearCredentials() {
    authorization = "";
}

/** @returns {boolean} */
export function hasCredentials() {
    return authorization !== "";
}

/** @param {string} path @param {string} [method] @param {Record<string, string>} [headers] */
function send(path, method = "GET", headers = {}) {
    return fetch(path, {
        method,
        headers: authorization ? { ...headers, Authorization: authorization } : headers,
        // With "omit", the browser neither shows its own login dialog nor stores the password.
        credentials: "omit",
        cache: "no-store",
        signal: AbortSignal.timeout(TIMEOUT_MS),
    }).catch(() => {
        throw new Error("This node does not respond.");
    });
}

/** @param {string} path @param {string} [method] @param {Record<string, string>} [headers] */
export async function request(path, method = "GET", headers = {}) {
    const response = await send(path, method, headers);
    // A causal key with siblings has status 300.
    if (!response.ok && response.status !== 300) {
        const body = await response.json().catch(() => null);
        if (response.status === 403 && body?.error?.code !== "foreign_origin") throw new Forbidden(`${method} ${path}`);
        throw new ApiError(response.status, body?.error?.message ?? `HTTP status ${response.status}`);
    }
    return response;
}

/** @template T @param {string} path @returns {Promise<T>} */
export async function get(path) {
    return (await request(path)).json();
}

/** It needs no rights. @returns {Promise<{ready: boolean, reason?: string, problems?: string[]}>} */
export async function readiness() {
    return (await send("health/ready")).json();
}

/**
 * Yields the pages of a listing. Any of them may be empty.
 * @param {string} path With a query. @param {?string} [cursor]
 * @returns {AsyncGenerator<any>}
 */
export async function* pages(path, cursor = "") {
    while (cursor !== null) {
        /** @type {{cursor: ?string}} */
        const page = await get(`${path}&cursor=${encodeURIComponent(cursor)}`);
        yield page;
        cursor = page.cursor;
    }
}

/**
 * Reads pages until it has `wanted` entries, or has read `SPARSE_PAGES_MAX` pages.
 * @template T @param {string} path @param {string} field @param {string} cursor @param {number} wanted
 * @returns {Promise<{entries: T[], next: ?string}>}
 */
export async function collect(path, field, cursor, wanted) {
    const entries = [];
    let [next, read] = [null, 0];
    for await (const page of pages(path, cursor)) {
        entries.push(...page[field]);
        next = page.cursor;
        if (entries.length >= wanted || ++read === SPARSE_PAGES_MAX) break;
    }
    return { entries, next };
}
