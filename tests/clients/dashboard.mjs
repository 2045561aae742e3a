// Drives the dashboard in headless Chromium against `trellis dev`, and saves a screenshot of every view.
// Usage: node dashboard.mjs SCREENSHOT-DIR. TRELLIS_BIN names the server, and NODE_PATH must have playwright-core.

import assert from "node:assert/strict";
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

const { chromium } = createRequire(import.meta.url)("playwright-core");
const SCRIPT_KEY = "<script>document.title='hacked'</script>";
const MARKUP = "<img src=x onerror=\"document.title='hacked'\">";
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

function fill(address, receiverUrl) {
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
    run("route", "put", "app", "--url", receiverUrl, "--attempts", "1");
    run("job", "put", "mail", "<b>welcome", "--route", "app", "--delay", "1ms");
    run("job", "put", "mail", "digest", "--route", "app", "--cron", "0 9 1 1 *");
}

// Uses only the keyboard.
async function logIn(page, user, password) {
    await page.getByLabel("Password").waitFor();
    await page.keyboard.press("Shift+Tab");
    await page.keyboard.type(user);
    await page.keyboard.press("Tab");
    await page.keyboard.type(password);
    await page.keyboard.press("Enter");
}

async function check(page, { nodes, url }, receiver) {
    const see = (text) => page.locator("main").getByText(text).first().waitFor();
    const open = (name) => page.getByRole("link", { name, exact: true }).press("Enter");
    const search = async (prefix) => {
        await page.getByLabel("Prefix").fill(prefix);
        await page.keyboard.press("Enter");
    };
    const capture = async (name) => {
        await page.setViewportSize({ width: 360, height: 740 });
        assert.ok(await page.evaluate("document.documentElement.scrollWidth <= 360"), `${name} fits a phone`);
        await page.screenshot({ path: path.join(screenshots, `${name}-phone.png`), fullPage: true });
        await page.setViewportSize({ width: 1200, height: 760 });
        await page.screenshot({ path: path.join(screenshots, `${name}.png`) });
    };

    const response = await page.goto(url);
    assert.match(response.headers()["content-security-policy"], /^default-src 'none'; script-src 'self';/);
    await logIn(page, "default", "wrong");
    await page
        .locator("main .alert")
        .getByText(/password/)
        .waitFor();
    await capture("login");
    await logIn(page, "default", "pässword");
    await see("3 of 3");
    await page.getByText(/^commands \d/).waitFor();
    await capture("overview");

    await open("Keys");
    await search("<script>");
    await open(SCRIPT_KEY);
    await see(MARKUP);
    assert.equal(await page.getByRole("row", { name: /node\d present/ }).count(), 3);
    await search("");
    for (const [key, content] of [
        ["shop:set", "member"],
        ["shop:zset", "1.5"],
        ["shop:stream", "event = signup"],
        ["bytes:\\xff", "\\x00\\xfe"],
        ["shop:list", "element-99"],
    ]) {
        await open(key);
        await see(content);
    }
    await page.getByRole("button", { name: "Next page" }).press("Enter");
    await see("element-149");
    await open("shop:cart");
    await see(MARKUP);
    await capture("keys");
    await page.getByLabel("Database").selectOption("2");
    await open("in-database-2");
    await see("found");
    assert.equal(await page.getByRole("row", { name: /node\d present/ }).count(), 3);

    await open("Keyspaces");
    await page.getByRole("row", { name: /^queues 2 node\d/ }).waitFor();
    await capture("keyspaces");
    await open("Slow log");
    await see(SCRIPT_KEY);
    await capture("slowlog");
    assert.equal(await page.locator("main script, main img").count(), 0);

    await open("Jobs");
    await see("mail/digest");
    await capture("jobs");
    await page.getByLabel("State").selectOption("dead");
    await page.getByText("mail/digest").waitFor({ state: "detached" });
    receiver.status = 200;
    const delivered = once(receiver.server, "request");
    await page.getByRole("button", { name: "Retry <b>welcome" }).press("Enter");
    await delivered;
    await see("No jobs.");

    await open("Ring");
    await see("No data is moving.");
    await capture("ring");
    await open("Overview");
    process.kill(nodes[2].pid, "SIGKILL");
    await page.getByRole("row", { name: /^node3 down/ }).waitFor();
    await see("2 of 3");
    await capture("overview-down");

    await page.getByRole("button", { name: "Log out" }).click();
    await logIn(page, "shop", "shop-password");
    await open("Keys");
    await see("permission denied");
    await search("shop:");
    await open("shop:set");
    await see("member");
    await open("Slow log");
    await see("permission denied");
    await open("Jobs");
    await see("Only admins");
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
const executablePath = execFileSync("sh", ["-c", "command -v chromium"], { encoding: "utf8" }).trim();
let browser;
try {
    const cluster = await startCluster(child);
    fill(cluster.nodes[0].address, `http://127.0.0.1:${receiver.server.address().port}/`);
    browser = await chromium.launch({ executablePath, args: ["--disable-quic", "--disable-background-networking"] });
    const [page, problems] = [await browser.newPage(), []];
    page.on("pageerror", (error) => problems.push(error.message));
    page.on("console", (message) => /Security Policy|Trusted/.test(message.text()) && problems.push(message.text()));
    page.on(
        "request",
        (request) => new URL(request.url()).origin + "/" === cluster.url || problems.push(request.url()),
    );
    await check(page, cluster, receiver);
    assert.deepEqual(problems, []);
    console.log(`dashboard checks passed; screenshots are in ${screenshots}`);
} finally {
    await browser?.close();
    receiver.server.close();
    child.kill("SIGINT");
    await once(child, "exit");
    rmSync(folder, { recursive: true });
}
