// Checks the dashboard of a cluster in strong mode: roles, lag and the failures tolerated.

import assert from "node:assert/strict";
import process from "node:process";

import { MARKUP } from "./dashboard_page.mjs";

// By the title under which each appears.
const PROBLEMS = {
    "Files were set aside": `set aside: /data/set-aside/${MARKUP} holds a replica`,
    "Two clusters have the same name": `another cluster is named \`trellis\`: the one at ${MARKUP}`,
    "Replicas differ": `shard 0 of keyspace \`@default\`: the replicas differ at log entry 7; ${MARKUP}`,
};

export async function checkStrongMode({ page, see, open, row, problem, capture }, { nodes, url }) {
    const tile = (label) => page.locator(".tiles .card", { hasText: label });
    const tolerates = (count) => tile("Failures tolerated").getByText(String(count), { exact: true }).waitFor();
    await page.goto(url);
    await tolerates(1);
    await row(/^node\d alive .* leader 0 /);
    await page.getByRole("row", { name: /^node\d alive .* voter 0 / }).nth(1).waitFor();
    await problem("No problems").waitFor();
    assert.equal(await page.getByRole("columnheader", { name: "Partitions" }).count(), 0);
    assert.equal(await tile("Hints").count(), 0);
    await capture("overview-strong");
    await open("Ring");
    await see("The ring places only");
    await open("Overview");

    // A node of release 0.4.0 reports none of these fields.
    await page.route("**/v1/status", async (route) => {
        const status = await (await route.fetch()).json();
        const members = status.members.map((member) => ({ ...member, role: undefined, lag: undefined }));
        await route.fulfill({ json: { ...status, members, failures_tolerated: undefined } });
    });
    await row(/^node1 alive \S+ – – – – – \d/);
    assert.equal(await tile("Failures tolerated").count(), 0);
    await page.unrouteAll({ behavior: "wait" });

    await page.route("**/v1/cluster?*", async (route) => {
        const problems = Object.values(PROBLEMS).map((message) => ({ severity: "error", message, nodes: ["node2"] }));
        await route.fulfill({ json: { ...(await (await route.fetch()).json()), problems } });
    });
    for (const title of Object.keys(PROBLEMS)) await problem(title).getByText(MARKUP).waitFor();
    await capture("overview-strong-problems");
    await page.unrouteAll({ behavior: "wait" });

    process.kill(nodes[2].pid, "SIGKILL");
    await tolerates(0);
    await row(/^node3 down .* voter /);
    await capture("overview-strong-down");
}
