// The jobs view: lists jobs by state, and retries dead ones.

import { ApiError, get, request } from "./api.js";
import { badge, button, code, el, failure, form, loader, note, table } from "./dom.js";
import { time, visible } from "./format.js";

const PAGE_JOBS = 100;
const STATES = { "": "all", scheduled: "scheduled", running: "running", done: "done", dead: "dead letters" };

/**
 * @typedef {{collection: string, id: string, route: string, state: string, trigger_ms: number, cron: ?string,
 *   attempts: {error: ?string}[]}} Job
 */

/** @type {import("./main.js").View} */
export function jobs(root) {
    const collection = el("input", { type: "search", placeholder: "all", autocapitalize: "off", spellcheck: "false" });
    const state = el("select", {}, ...Object.entries(STATES).map(([value, label]) => el("option", { value }, label)));
    const [outcome, results] = [el("div", { role: "status" }), el("div", { class: "card" })];
    const load = loader(results);
    let currentCursor = "";

    /** @param {Job} job */
    async function retry({ collection, id }) {
        try {
            await request(`v1/jobs/${encodeURIComponent(collection)}/${encodeURIComponent(id)}/retry`, "POST");
            outcome.replaceChildren(`Scheduled ${visible(id)} again.`);
        } catch (error) {
            outcome.replaceChildren(failure(error));
        }
        await list(currentCursor);
    }

    /** @param {Job} job */
    function row(job) {
        const action = button("Retry", () => retry(job));
        action.setAttribute("aria-label", `Retry ${job.id}`);
        return [
            code(visible(`${job.collection}/${job.id}`)),
            el("div", {}, badge(job.state), job.state === "dead" ? el("p", {}, action) : ""),
            time(job.trigger_ms) + (job.cron ? ` (${job.cron})` : ""),
            visible(job.route),
            String(job.attempts.length),
            code(visible(job.attempts.at(-1)?.error ?? "–")),
        ];
    }

    /** @param {string} cursor */
    function list(cursor) {
        currentCursor = cursor;
        return load(async () => {
            const path = collection.value ? `v1/jobs/${encodeURIComponent(collection.value)}` : "v1/jobs";
            /** @type {{jobs: Job[], cursor: ?string}} */
            const page = await get(`${path}?state=${state.value}&limit=${PAGE_JOBS}&cursor=${cursor}`).catch(
                (error) => {
                    const needsAdmin = error instanceof ApiError && error.status === 403 && !collection.value;
                    throw needsAdmin
                        ? new Error("Only admins can list all collections. Enter the name of one.")
                        : error;
                },
            );
            const next = page.cursor;
            const headings = ["Job", "State", "Due", "Route", "Attempts", "Last error"];
            return [
                page.jobs.length ? table("Jobs", headings, page.jobs.map(row)) : note("No jobs."),
                next
                    ? el(
                          "p",
                          {},
                          button("More jobs", () => list(next)),
                      )
                    : "",
            ];
        });
    }

    state.addEventListener("change", () => list(""));
    root.append(
        form(() => list(""), "Refresh", { Collection: collection, State: state }),
        outcome,
        results,
    );
    list("");
}
