// Requests to this node's HTTP API. Credentials stay in memory, so they last until the page is closed or reloaded.

const TIMEOUT_MS = 8000;

/**
 * @typedef {{id: string, address: string, admin: ?string, state: string, leaving: boolean, zone: ?string,
 *   weight: number, partitions: number, holds: number, outbound_only: boolean, path: ?string, relay: ?string,
 *   rtt_ms: ?number}} Member
 * @typedef {{node_id: string, cluster: string, version: string, uptime_ms: number, not_ready: ?string,
 *   members: Member[], keys: number, hints_pending: number, under_replicated_partitions: number,
 *   not_safe_to_stop: ?string, problems: string[], warnings: string[],
 *   rebalance: ?{partitions_left: number, partitions_moved: number, left_ms: ?number}}} Status
 */

let authorization = "";

/** An error response. */
export class ApiError extends Error {
    /** @param {number} status @param {string} message */
    constructor(status, message) {
        super(message);
        this.status = status;
    }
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

/** @param {string} path @param {string} [method] @returns {Promise<Response>} */
export async function request(path, method = "GET") {
    const response = await fetch(path, {
        method,
        headers: authorization ? { Authorization: authorization } : {},
        // With "omit", the browser neither shows its own login dialog nor stores the password.
        credentials: "omit",
        cache: "no-store",
        signal: AbortSignal.timeout(TIMEOUT_MS),
    }).catch(() => {
        throw new Error("This node does not respond.");
    });
    if (!response.ok) {
        const body = await response.json().catch(() => null);
        throw new ApiError(response.status, body?.error?.message ?? `HTTP status ${response.status}`);
    }
    return response;
}

/** @template T @param {string} path @returns {Promise<T>} */
export async function get(path) {
    return (await request(path)).json();
}
