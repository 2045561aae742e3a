// One job: its address, schedule, payload and attempts.

import { request } from "./api.js";
import { actions, badge, card, code, el, facts, note, table, timestamp } from "./dom.js";
import { duration, time, visible } from "./format.js";
import { memberText, valueBlock } from "./json.js";

/**
 * @typedef {{collection: string, id: string}} JobId
 * @typedef {{started_ms: number, duration_ms: number, status: ?number, error: ?string}} Attempt
 * @typedef {JobId & {route: string, state: string, trigger_ms: number, next_attempt_ms: ?number, cron: ?string,
 *   timezone: ?string, delivery_id: string, attempts: Attempt[]}} Job
 */

/** @param {string[]} names A collection, and optionally an ID. */
export function jobsPath(...names) {
    // The browser would resolve these, and send the request to another route.
    if (names.some((name) => /^\.\.?$/.test(name))) {
        throw new Error("Browsers cannot request a job or collection that is named . or .., so use trellis-cli job.");
    }
    return ["v1/jobs", ...names.map(encodeURIComponent)].join("/");
}

/** @param {JobId} job */
export function jobName({ collection, id }) {
    return visible(`${collection}/${id}`);
}

/** @param {JobId} job */
export async function retryJob({ collection, id }) {
    await request(`${jobsPath(collection, id)}/retry`, "POST");
}

/** @param {Attempt} attempt */
function attemptRow({ started_ms: startedMs, duration_ms: durationMs, status, error }) {
    const reason = error ?? (status ? `HTTP status ${status}` : "");
    const result = el("div", {}, badge(error ? "failed" : "delivered"), el("small", {}, visible(reason)));
    return [timestamp(startedMs), durationMs ? duration(durationMs) : "< 1 ms", result];
}

/** @param {JobId} wanted @param {(job: Job) => import("./dom.js").Child[]} buttons */
export async function jobCard({ collection, id }, buttons) {
    const text = await (await request(jobsPath(collection, id))).text();
    /** @type {Job} */
    const job = JSON.parse(text);
    const attempts = job.attempts.toReversed().map(attemptRow);
    return card(
        jobName(job),
        facts({
            State: badge(job.state),
            Route: code(visible(job.route)),
            Due: time(job.trigger_ms),
            Schedule: job.cron ? code(`${job.cron} (${job.timezone})`) : "",
            "Next attempt": job.next_attempt_ms && attempts.length ? time(job.next_attempt_ms) : "",
            "Delivery ID": code(job.delivery_id),
        }),
        actions(...buttons(job)),
        el("h3", {}, "Payload"),
        valueBlock(memberText(text, "meta")),
        el("h3", {}, "Latest attempts"),
        attempts.length ? table("Attempts", ["Started", "Took", "Result"], attempts) : note("None yet."),
    );
}
