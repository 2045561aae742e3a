// Checks the dashboard's views of jobs, routes and hooks.

import assert from "node:assert/strict";
import { once } from "node:events";

import { MARKUP } from "./dashboard_page.mjs";

// More than a page of the list.
const BULK_JOBS = 120;
const ROUTE = "<b>app";
const PAYLOAD = `{"meta":{"user":12345678901234567890},"subject":${JSON.stringify(MARKUP)}}`;

async function createJobs(http, receiver) {
    const url = `http://127.0.0.1:${receiver.server.address().port}/`;
    const retry = { attempts: 2, backoff: "10ms" };
    const route = { type: "http", url, secret: "top-secret", headers: { "x-token": "top-secret" }, retry };
    await http("PUT", `v1/routes/${encodeURIComponent(ROUTE)}`, JSON.stringify(route));
    const due = (id) => ({ id, route: ROUTE, delay: "1ms" });
    await http("POST", "v1/jobs/mail", `{"id": "<b>welcome", "route": "${ROUTE}", "delay": "1ms", "meta": ${PAYLOAD}}`);
    await http("POST", "v1/jobs/mail", JSON.stringify({ id: "digest/?#", route: ROUTE, cron: "0 9 1 1 *" }));
    await http("POST", "v1/jobs/shop:mail", JSON.stringify([due("<i>1"), due("<i>2")]));
    await http("POST", "v1/jobs/bulk", JSON.stringify(Array.from({ length: BULK_JOBS }, (_, n) => due(`order-${n}`))));
}

export async function checkJobs({ page, see, open, press, hold, capture }, http, receiver) {
    const tile = (name) => page.getByRole("button", { name, exact: true });
    const choose = async (collection) => {
        await page.getByLabel("Collection").fill(collection);
        await page.keyboard.press("Enter");
    };
    await createJobs(http, receiver);
    await open("Jobs");
    for (const name of ["dead 123", "scheduled 1", "running 0", "done 0", "all 124"]) await tile(name).waitFor();
    await press("Refresh");
    await tile("More jobs").waitFor();
    await open("mail/<b>welcome");
    await see("12345678901234567890");
    const lines = ['"meta": {', '  "user": 12345678901234567890', "},", `"subject": ${JSON.stringify(MARKUP)}`];
    assert.equal(await page.locator("pre").textContent(), `{\n  ${lines.join("\n  ")}\n}`);
    assert.equal(await page.getByRole("row", { name: /failed .*500/ }).count(), 2);
    await capture("jobs");

    receiver.status = 200;
    const delivered = once(receiver.server, "request");
    await press("Retry");
    await delivered;
    await press("done 1");
    await page.getByText("bulk/order-0").waitFor({ state: "detached" });
    await open("mail/<b>welcome");
    await see("delivered");

    await press("scheduled 1");
    await open("mail/digest/?#");
    await see("0 9 1 1 * (UTC)");
    await press("Cancel…");
    await press("Back");
    assert.equal((await http("GET", "v1/jobs/mail?state=scheduled")).jobs.length, 1);
    await press("Cancel…");
    await press("Cancel job");
    await see("Removed mail/digest/?#.");
    await see("No jobs.");
    await tile("scheduled 0").waitFor();

    await choose("bulk");
    await press("dead 120");
    await press("Retry all dead jobs");
    await page.getByRole("dialog", { name: "Retry 120 dead jobs in bulk?" }).waitFor();
    await capture("jobs-confirm");
    await http("DELETE", "v1/jobs/bulk/order-7");
    const release = await hold(/order-100\/retry/);
    await press("Retry all");
    await see("Retried 118 of 120");
    await capture("jobs-retrying");
    release();
    await see("Scheduled 119 of 120 dead jobs again. 1 had already been retried or removed.");
    await tile("done 119").waitFor();
    await choose("");
    await tile("dead 2").waitFor();
    await choose("..");
    await see("use trellis-cli job");
}

export async function checkRoutes({ page, see, open, row, capture }, http) {
    await http("PUT", "v1/routes/events", JSON.stringify({ type: "publish", channel: MARKUP }));
    await http("PUT", "v1/hooks/%3Ci%3Esignups", JSON.stringify({ route: ROUTE, prefix: "<b>user:", events: ["set"] }));
    await http("PUT", "v1/hooks/inbox", JSON.stringify({ route: "events", prefix: "inbox:*", transient: true }));
    await open("Routes and hooks");
    await row(/^<b>app http http:\/\/127\S+ signed · headers: x-token 2, backoff 10ms/);
    await row(`events publish ${MARKUP}`);
    await row("<i>signups <b>user: set <b>app no");
    await see("is not a wildcard");
    assert.doesNotMatch(await page.content(), /top-secret/);
    await capture("routes");
}
