// Drives the dashboard in headless Chromium against `trellis dev`, and saves a screenshot of every view.
// Usage: node dashboard.mjs SCREENSHOT-DIR. TRELLIS_BIN names the server, and NODE_PATH must have playwright-core.
// The full disk is a small file system in a mount namespace, which needs `unshare`.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { execFileSync, spawn } from "node:child_process";
import console from "node:console";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import path from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { URL } from "node:url";

import { checkBackups, checkClients } from "./dashboard_cluster.mjs";
import { checkFaults } from "./dashboard_faults.mjs";
import { checkJobs, checkRoutes } from "./dashboard_jobs.mjs";
import { checkBlobs, checkKeys } from "./dashboard_keys.mjs";
import { MARKUP, SCRIPT_KEY, drive } from "./dashboard_page.mjs";
import { checkRights } from "./dashboard_rights.mjs";
import { checkStrongMode } from "./dashboard_strong.mjs";

const { chromium } = createRequire(import.meta.url)("playwright-core");
const [screenshots, server] = [process.argv[2], process.env.TRELLIS_BIN];
const folder = mkdtempSync(path.join(tmpdir(), "trellis-dashboard-"));
const [passwordFile, usersFile] = [path.join(folder, "password"), path.join(folder, "users")];

function cli(args, input) {
    const env = { ...process.env, TRELLIS_PASSWORD: "pässword" };
    return execFileSync(`${server}-cli`, args, { env, input, encoding: "utf8", stdio: "pipe" });
}

async function startCluster(child) {
    const nodes = [];
    for await (const line of createInterface({ input: child.stdout })) {
        const [, address, pid] = /node\d +(\S+) +pid (\d+)/.exec(line) ?? [];
        if (address) nodes.push({ address, pid: Number(pid) });
        const [url] = /http:\S+/.exec(line) ?? [];
        if (url) return { nodes, url };
    }
    throw new Error("trellis dev did not start");
}

async function withStrongCluster(use) {
    const child = spawn(server, ["dev", "--port", "0", "--mode", "strong"], { stdio: ["ignore", "pipe", "ignore"] });
    const exited = once(child, "exit");
    try {
        await use(await startCluster(child));
    } finally {
        child.kill("SIGINT");
        await exited;
    }
}

function fill(address) {
    const run = (...args) => cli([address, ...args]);
    run("keyspace", "create", "queues", "--prefix", "bull:", "--mode", "strong", "--shards", "3");
    run("keyspace", "create", "sessions", "--prefix", "session:", "--consistency", "quorum");
    run("config", "set", "slowlog-log-slower-than", "0");
    run("set", SCRIPT_KEY, MARKUP, "ex", "3600");
    run("hset", "shop:cart", MARKUP, "1", "total", "42");
    run("rpush", "shop:list", ...Array.from({ length: 150 }, (_, n) => `element-${n}`));
    run("sadd", "shop:set", "member");
    run("zadd", "shop:zset", "1.5", "ada");
    run("xadd", "shop:stream", "1-1", "event", "signup");
    run("-n", "2", "set", "in-database-2", "found");
    cli([address, "import", "-"], 'SET "bytes:\\xff" "\\x00\\xfe"\n');
    run("config", "set", "slowlog-log-slower-than", "10000");
}

// Returns a function that sends a request as the admin, and returns the response's body.
function httpClient(url) {
    const headers = { Authorization: `Basic ${Buffer.from("default:pässword").toString("base64")}` };
    return async (method, path, body) => {
        const response = await globalThis.fetch(url + path, { method, headers, body });
        const text = await response.text();
        assert.ok(response.ok, `${method} ${path}: ${text}`);
        return text && JSON.parse(text);
    };
}

async function checkCharts({ page, capture }, http) {
    const line = page.locator(".card", { hasText: "resident" }).locator("path.series-1");
    assert.ok((await line.getAttribute("d")).split("L").length > 3, "the first load shows history");
    const resident = async () => parseFloat(await page.getByText(/^resident \d/).locator("strong").textContent());
    const total = await resident();
    const { members } = await http("GET", "v1/cluster");
    const largest = Math.max(...members.map(({ history }) => history.at(-1).resident_bytes)) / 2 ** 20;
    assert.ok(total > 1.5 * largest, `${total} MiB covers all members, of which the largest has ${largest} MiB`);
    await capture("overview");
    await page.getByLabel("Charts for").selectOption("node2");
    assert.ok((await resident()) < total / 1.5);
}

async function check(page, { nodes, url }, receiver) {
    const ui = drive(page, screenshots);
    const { see, open, search, capture, problem, logIn } = ui;
    const [http, run] = [httpClient(url), (args, input) => cli([nodes[0].address, ...args], input)];

    const response = await page.goto(url);
    assert.match(response.headers()["content-security-policy"], /^default-src 'none'; script-src 'self';/);
    await logIn("default", "wrong");
    await page
        .locator("main .alert")
        .getByText(/password/)
        .waitFor();
    await capture("login");
    await logIn("default", "pässword");
    await see("3 of 3");

    await checkKeys(ui, run);
    await checkJobs(ui, http, receiver);
    await checkRoutes(ui, http);
    await checkBlobs(ui, http);

    await open("Keyspaces");
    await page.getByRole("row", { name: /^queues 2 node\d/ }).waitFor();
    await capture("keyspaces");
    run([], "FT.CREATE items PREFIX 1 item: SCHEMA price NUMERIC\nHSET item:1 price '<img src=x>'\n");
    await open("Indexes");
    await page.getByRole("row", { name: /^items hash item: active 0 .* 1 item:1: Invalid numeric value: .<img/ }).waitFor();
    await capture("indexes");
    await checkClients(ui, nodes);
    await checkBackups(ui);

    await open("Ring");
    await see("No data is moving.");
    await capture("ring");
    await open("Overview");
    await page.reload();
    await logIn("default", "pässword");
    await problem("No problems").waitFor();
    await checkCharts(ui, http);

    await checkRights(ui, run, url);
    await page.getByRole("button", { name: "Log out" }).click();
    await logIn("shop", "shop-password");
    await open("Keys");
    await see("Enter a prefix that you may read");
    await search("shop:");
    await open("shop:set");
    await see("member");
    await open("Slow log");
    await see("The slow log needs the admin right");
    await open("Jobs");
    await see("Only admins");
    await page.getByLabel("Collection").fill("shop:mail");
    await page.keyboard.press("Enter");
    await ui.press("Retry all dead jobs");
    await ui.press("Retry all");
    await see("Scheduled 0 of 2 dead jobs again. 2 could not be retried.");
    await page.getByRole("row", { name: /^shop:mail\/<i>1 Permission denied. Retrying a job needs/ }).waitFor();
    await capture("jobs-failures");
    await open("Routes and hooks");
    await see("Routes and hooks need the admin right");
    await open("Blobs");
    await see("Listing blobs needs SCAN and access to all keys.");

    await page.goto(url);
    await logIn("default", "pässword");
    await see("3 of 3");
    process.kill(nodes[2].pid, "SIGKILL");
    await page.getByRole("row", { name: /^node3 down/ }).waitFor();
    await see("2 of 3");
    await problem("A member is down").getByText("node3 is down").waitFor();
    await problem("Copies are missing").waitFor();
    await open("Clients");
    await see("node3 is down, so its clients are missing.");
    await open("Slow log");
    await see("node3 is down, so its slow commands are missing.");
    await open("Overview");
    process.kill(nodes[1].pid, "SIGKILL");
    await problem("A member is down").getByText("node2 is down").waitFor();
    await problem("A shard cannot commit").getByText("shard 0 of keyspace ledger").waitFor();
    await page.getByRole("option", { name: "1 of 3 members" }).waitFor({ state: "attached" });
    await capture("overview-down");
    process.kill(nodes[0].pid, "SIGKILL");
    await page.getByText("This node does not respond.").waitFor();
}

writeFileSync(passwordFile, "pässword\n", { mode: 0o600 });
writeFileSync(usersFile, cli(["user", "shop", "--right", "read", "--keys", "shop:"], "shop-password\n"), {
    mode: 0o600,
});
mkdirSync(screenshots, { recursive: true });
const receiver = { status: 500, server: createServer((_, response) => response.writeHead(receiver.status).end()) };
await once(receiver.server.listen(0, "127.0.0.1"), "listening");
const options = ["--password-file", passwordFile, "--users-file", usersFile];
const child = spawn(server, ["dev", "--port", "0", "--", ...options], { stdio: ["ignore", "pipe", "ignore"] });
const exited = once(child, "exit");
const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
let browser;
try {
    const cluster = await startCluster(child);
    fill(cluster.nodes[0].address);
    browser = await chromium.launch({ executablePath, args: ["--disable-quic", "--disable-background-networking"] });
    const [page, problems] = [await browser.newPage(), []];
    page.setDefaultTimeout(60_000);
    page.on("pageerror", (error) => problems.push(error.message));
    page.on("console", (message) => /Security Policy|Trusted/.test(message.text()) && problems.push(message.text()));
    page.on("request", (request) => {
        const isOwn = request.isNavigationRequest() || new URL(request.url()).origin === new URL(page.url()).origin;
        if (!isOwn) problems.push(request.url());
    });
    await check(page, cluster, receiver);
    await checkFaults(drive(page, screenshots), server, folder);
    await withStrongCluster((strong) => checkStrongMode(drive(page, screenshots), strong));
    assert.deepEqual(problems, []);
    console.log(`dashboard checks passed; screenshots are in ${screenshots}`);
} finally {
    await browser?.close();
    receiver.server.close();
    child.kill("SIGINT");
    await exited;
    rmSync(folder, { recursive: true });
}
