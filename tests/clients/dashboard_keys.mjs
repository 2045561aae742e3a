// Checks the dashboard's views of keys and blobs.

import assert from "node:assert/strict";

import { MARKUP, SCRIPT_KEY } from "./dashboard_page.mjs";

const BULK_KEYS = 6000;

async function checkTypes({ page, see, open, press, search, capture }) {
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
    await press("Next page");
    await see("element-149");
    await open("shop:cart");
    await see(MARKUP);
    await capture("keys");
    await page.getByLabel("Database").selectOption("2");
    await open("in-database-2");
    await see("found");
    assert.equal(await page.getByRole("row", { name: /node\d present/ }).count(), 3);
    await page.getByLabel("Database").selectOption("0");
}

async function checkSearchAndJson({ page, see, open, row, search, capture }, run) {
    const json = `{"id":12345678901234567890,"price":1.10,"2":[],"bio":${JSON.stringify(MARKUP)},"tags":["a, b",{}]}`;
    run(["set", "user:<b>1", json]);
    run(["set", "user:2", "{not json", "ex", "7200"]);
    run(["hset", "user:3:cart", "total", "42"]);
    const listed = page.getByRole("group", { name: "Keys" }).getByRole("link");
    for (const [pattern, names] of [
        ["*:cart", ["shop:cart", "user:3:cart"]],
        ["user:?", ["user:2"]],
        ["user:*", ["user:<b>1", "user:2", "user:3:cart"]],
        ["user:3", ["user:3:cart"]],
        ["user:", ["user:<b>1", "user:2", "user:3:cart"]],
    ]) {
        const before = await page.getByRole("group", { name: "Keys" }).elementHandle();
        await search(pattern);
        await before.waitForElementState("hidden");
        assert.deepEqual(await listed.allTextContents(), names, pattern);
    }
    await row(/^user:2 string \d+ B (2|1\.9\d) h$/);
    await row(/^user:3:cart hash [\d.]+ (B|KiB) –$/);
    await open("user:2");
    await see("{not json");
    await open("user:<b>1");
    await see("12345678901234567890");
    const lines = ['"id": 12345678901234567890,', '"price": 1.10,', '"2": [],', `"bio": ${JSON.stringify(MARKUP)},`];
    lines.push('"tags": [', '  "a, b",', "  {}", "]");
    assert.equal(await page.locator("pre").textContent(), `{\n  ${lines.join("\n  ")}\n}`);
    await capture("keys-json");
    await page.getByLabel("Format JSON").uncheck();
    assert.equal(await page.locator("pre").textContent(), json);
}

async function checkSiblingsAndHistory({ page, see, open, press, row, search, capture }, run) {
    run(["keyspace", "create", "carts", "--prefix", "cart:", "--mode", "causal"]);
    for (const value of [MARKUP, '{"items":["milk"]}']) run(["put", "cart:<i>7", value, "--context", ""]);
    await search("cart:*");
    await open("cart:<i>7");
    await see("Sibling 2 of 2");
    assert.deepEqual((await page.locator("pre").allTextContents()).sort(), [
        MARKUP,
        '{\n  "items": [\n    "milk"\n  ]\n}',
    ]);
    await capture("keys-siblings");

    run(["keyspace", "create", "ledger", "--prefix", "acct:", "--mode", "strong", "--history", "--shards", "2"]);
    for (let n = 1; n <= 11; n++) run(["incrby", "acct:<b>7", "100"]);
    run(["set", "acct:<b>7", `${MARKUP} and the rest`]);
    await search("acct:");
    await open("acct:<b>7");
    await row(/^11 set .* 1100$/);
    await page.locator("summary").click();
    await page.getByRole("group", { name: "History" }).getByText("and the rest").waitFor();
    await capture("keys-history");
    await press("Older");
    await row(/^1 set .* 100$/);
    await press("Newer");
    await row(/^12 set/);
    run(["del", "acct:<b>7"]);
    await search("acct:<b>7");
    await row(/^13 delete/);
}

async function checkLargest({ page, see, open, press, hold, capture }, run) {
    const commands = Array.from({ length: BULK_KEYS }, (_, n) => `SET bulk:${n} ${"x".repeat(1 + (n % 300))}\n`);
    commands.push(`SET bulk:<b>large ${"x".repeat(90_000)}\n`, `SET bulk:second ${"x".repeat(20_000)}\n`);
    run(["import", "-"], commands.join(""));
    await page.getByLabel("Pattern").fill("bulk:*");
    const release = await hold(/v1\/kv\?.*cursor=./);
    await press("Largest keys");
    await see(/^Scanned [\d,]+ keys/);
    await capture("keys-scanning");
    await press("Stop");
    release();
    await see("The scan was stopped");
    await press("Largest keys");
    await see("The largest of 6,002 keys");
    const names = await page.getByRole("group", { name: "Keys" }).getByRole("link").allTextContents();
    assert.deepEqual([names.length, ...names.slice(0, 2)], [50, "bulk:<b>large", "bulk:second"]);
    await open("bulk:second");
    await see("string · 19.5 KiB");
    await capture("keys-largest");
}

export async function checkKeys(ui, run) {
    await ui.open("Keys");
    for (const check of [checkTypes, checkSearchAndJson, checkSiblingsAndHistory, checkLargest]) await check(ui, run);
}

export async function checkBlobs({ page, see, open, row, capture }, http) {
    const hashes = [];
    // The preview of the second ends within a character.
    for (const content of [MARKUP, "€".repeat(100_000), "", new Uint8Array([0, 255])]) {
        hashes.push((await http("POST", "v1/blobs", content)).hash);
    }
    await open("Blobs");
    await see("4 blobs, 293 KiB");
    await row(`${hashes[1]} 293 KiB`);
    for (const [at, text] of [/^€{341}$/, /^0 bytes$/, "\\x00\\xff"].entries()) {
        await open(hashes[at + 1]);
        await see(text);
    }
    for (const [hash, text] of [
        [MARKUP, "64 hexadecimal digits"],
        ["0".repeat(64), "no such blob"],
        [hashes[0].toUpperCase(), MARKUP],
    ]) {
        await page.getByLabel("Hash").fill(hash);
        await page.keyboard.press("Enter");
        await see(text);
    }
    await capture("blobs");
}
