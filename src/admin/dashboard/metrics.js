// Samples /metrics, and derives the charts' values from consecutive samples.

import { request } from "./api.js";

export const WINDOW_MS = 120_000;

/**
 * @typedef {{at: number, commands: number, p50: number, p99: number, hitRate: number, memory: number,
 *   resident: number}} Point A value without data is NaN.
 * @typedef {{at: number, totals: Map<string, number>, buckets: Map<number, number>}} Sample
 */

/** @type {Point[]} */
export const history = [];
/** @type {Sample | undefined} */
let previous;

/** Adds up each metric over its labels, and the latency buckets over all commands. @param {string} text */
function parse(text) {
    /** @type {Sample} */
    const sample = { at: Date.now(), totals: new Map(), buckets: new Map() };
    for (const [, name, labels, value] of text.matchAll(/^trellis_(\w+)(\{.*\})? (\S+)$/gm)) {
        sample.totals.set(name, (sample.totals.get(name) ?? 0) + Number(value));
        if (name === "command_duration_seconds_bucket") {
            const bound = Number(/le="(.*?)"/.exec(labels)?.[1].replace("+Inf", "Infinity"));
            sample.buckets.set(bound, (sample.buckets.get(bound) ?? 0) + Number(value));
        }
    }
    return sample;
}

/** Interpolates within a bucket, as Prometheus does. Returns milliseconds.
 * @param {number} rank @param {Sample} before @param {Sample} after */
function quantile(rank, before, after) {
    const buckets = [...after.buckets].map(([bound, count]) => [bound, count - (before.buckets.get(bound) ?? 0)]);
    const wanted = rank * (buckets.at(-1)?.[1] ?? 0);
    const index = buckets.findIndex(([, count]) => count >= wanted);
    if (wanted <= 0) return NaN;
    const [[low, below], [high, upTo]] = [buckets[index - 1] ?? [0, 0], buckets[index]];
    return 1000 * (high === Infinity ? low : low + ((high - low) * (wanted - below)) / (upTo - below));
}

/** @param {string} name @returns {number} The latest value of a metric, without its prefix. */
export function latest(name) {
    return previous?.totals.get(name) ?? NaN;
}

export async function sample() {
    const after = parse(await (await request("metrics")).text());
    // The counters start again when the node restarts.
    const before = previous && latest("up_ms") < (after.totals.get("up_ms") ?? 0) ? previous : after;
    const increase = (/** @type {string} */ name) => (after.totals.get(name) ?? 0) - (before.totals.get(name) ?? 0);
    const hits = increase("keyspace_hits_total");
    previous = after;
    history.push({
        at: after.at,
        commands: (1000 * increase("commands_total")) / increase("up_ms"),
        p50: quantile(0.5, before, after),
        p99: quantile(0.99, before, after),
        hitRate: hits / (hits + increase("keyspace_misses_total")),
        memory: latest("memory_bytes"),
        resident: latest("resident_bytes"),
    });
    while (history[0].at < after.at - WINDOW_MS) history.shift();
}
