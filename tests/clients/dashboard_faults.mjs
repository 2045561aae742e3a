// Checks that the dashboard of a healthy member reports another member's full disk and broken link.

import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdirSync, rmSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import path from "node:path";
import { setTimeout } from "node:timers/promises";

const DISK_BYTES = 64 * 2 ** 20;
const START_TRIES_MAX = 600;

async function freePorts(count) {
    const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
    await Promise.all(servers.map((server) => once(server, "listening")));
    const ports = servers.map((server) => server.address().port);
    await Promise.all(servers.map((server) => once(server.close(), "close")));
    return ports;
}

// Forwards TCP and UDP. After `cut`, it closes every connection, as a firewall might.
function forward(from, to) {
    const sockets = new Set();
    let isCut = false;
    const tcp = createServer((client) => {
        if (isCut) return client.destroy();
        const upstream = connect(to, "127.0.0.1");
        for (const socket of [client, upstream]) sockets.add(socket.on("error", () => client.destroy()));
        client.pipe(upstream).pipe(client);
    }).listen(from, "127.0.0.1");
    const udp = createSocket("udp4", (datagram) => udp.send(datagram, to, "127.0.0.1")).bind(from, "127.0.0.1");
    const cut = () => {
        isCut = true;
        sockets.forEach((socket) => socket.destroy());
    };
    return { cut, close: () => (cut(), tcp.close(), udp.close()) };
}

async function waitUntilReady(url) {
    for (let tries = 0; !(await globalThis.fetch(`${url}health/ready`).catch(() => null))?.ok; tries++) {
        assert.ok(tries < START_TRIES_MAX, `${url} is not ready`);
        await setTimeout(100);
    }
}

export async function checkFaults({ page, see, problem, capture }, server, folder) {
    const [seed, admin, hidden, advertised] = await freePorts(4);
    const [url, disk, children] = [`http://127.0.0.1:${admin}/`, path.join(folder, "disk"), []];
    const start = (program, ...args) => {
        const child = spawn(program, args.map(String), { stdio: "ignore" });
        children.push([child, once(child, "exit")]);
        return child;
    };
    const link = forward(advertised, hidden);
    try {
        start(server, seed, "--node-id", "healthy", "--admin-port", admin);
        await waitUntilReady(url);
        mkdirSync(disk);
        const mount = `mount -t tmpfs -o size=${DISK_BYTES} tmpfs "$0" && exec "$@"`;
        const faulty = start(
            ...["unshare", "--map-root-user", "--mount", "sh", "-c", mount, disk],
            ...[server, hidden, `127.0.0.1:${seed}`, "--node-id", "faulty", "--admin-port", 0],
            ...["--advertise", `127.0.0.1:${advertised}`, "--data-dir", path.join(disk, "data")],
        );
        // It accepts no connections, so it needs a relay once it cannot dial `faulty`.
        start(server, 0, `127.0.0.1:${seed}`, "--node-id", "branch", "--admin-port", 0, "--outbound-only");
        await page.goto(url);
        await see("3 of 3");
        await problem("No problems").waitFor();

        const filler = `/proc/${faulty.pid}/root${disk}/filler`;
        assert.throws(() => writeFileSync(filler, Buffer.alloc(DISK_BYTES)), { code: "ENOSPC" });
        await problem("A disk is full").getByText("reported by faulty").waitFor();
        link.cut();
        await problem("A link is relayed").getByText(/faulty cannot be dialled.*reported by branch/).waitFor();
        assert.equal(await page.locator("main h2").first().textContent(), "A disk is full");
        await capture("overview-faults");
        rmSync(filler);
        await problem("A disk is full").waitFor({ state: "detached" });
    } finally {
        for (const [child] of children) child.kill("SIGKILL");
        await Promise.all(children.map(([, exited]) => exited));
        link.close();
    }
}
