// Logs in, switches between the views and refreshes the current one.

import { clearCredentials, get, hasCredentials, needsLogin, setCredentials } from "./api.js";
import { blobs } from "./blobs.js";
import { clients } from "./clients.js";
import { el, failure, form } from "./dom.js";
import { indexes } from "./indexes.js";
import { jobs } from "./jobs.js";
import { keys } from "./keys.js";
import { keyspaces } from "./keyspaces.js";
import { overview } from "./overview.js";
import { Forbidden, ifForbidden } from "./rights.js";
import { ring } from "./ring.js";
import { routes } from "./routes.js";
import { slowLog } from "./slowlog.js";

const REFRESH_MS = 2000;

/**
 * @typedef {import("./api.js").Status} Status
 * @typedef {(root: HTMLElement) => ((status: ?Status) => Promise<void>) | void} View Fills `root`. A live view returns
 *   the function that refreshes it. The status is null if the user may not see it.
 */

/** @type {Map<string, [string, View]>} */
const VIEWS = new Map([
    ["#overview", ["Overview", overview]],
    ["#ring", ["Ring", ring]],
    ["#keys", ["Keys", keys]],
    ["#keyspaces", ["Keyspaces", keyspaces]],
    ["#indexes", ["Indexes", indexes]],
    ["#jobs", ["Jobs", jobs]],
    ["#routes", ["Routes and hooks", routes]],
    ["#blobs", ["Blobs", blobs]],
    ["#clients", ["Clients", clients]],
    ["#slowlog", ["Slow log", slowLog]],
]);

const [main, nav, node, logout, alert] = ["main", "nav", "node", "logout", "alert"].map(
    (id) => /** @type {HTMLElement} */ (document.getElementById(id)),
);
// It keeps its text after a failed login.
const user = el("input", { autocomplete: "username", autocapitalize: "off", value: "default", required: "" });
/** The latest status. It is undefined before the login, and null if it is forbidden. @type {?Status | undefined} */
let status;
let refreshView = async () => {};

function showView() {
    if (status === undefined) return;
    const home = status ? "#overview" : "#keys";
    const hash = VIEWS.has(location.hash) ? location.hash : home;
    const [title, view] = /** @type {[string, View]} */ (VIEWS.get(hash));
    const [heading, root] = [el("h1", { tabindex: -1 }, title), el("div", { class: "stack" })];
    const link = (/** @type {string} */ href, /** @type {string} */ text) =>
        el("a", href === hash ? { href, "aria-current": "page" } : { href }, text);
    nav.replaceChildren(...[...VIEWS].map(([href, [text]]) => link(href, text)));
    const trouble = el("div", { hidden: "" });
    main.replaceChildren(heading, trouble, root);
    document.title = `${title} · Trellis`;
    heading.focus();
    document.querySelector("dialog")?.close();
    const refresh = view(root);
    let isForbidden = false;
    refreshView = async () => {
        if (!refresh || status === undefined || isForbidden) return;
        try {
            await refresh(status);
            [trouble.hidden, root.hidden] = [true, false];
        } catch (error) {
            if (needsLogin(error)) throw error;
            // Each refused request would add a line to the audit log.
            isForbidden = error instanceof Forbidden;
            trouble.replaceChildren(failure(error));
            [trouble.hidden, root.hidden] = [false, true];
        }
    };
    // The next poll asks for a login if one is needed.
    refreshView().catch(() => {});
}

/** @param {string} message */
function showLogin(message) {
    const password = el("input", { type: "password", autocomplete: "current-password", required: "" });
    const submit = () => {
        setCredentials(user.value, password.value);
        main.replaceChildren();
        poll();
    };
    const fields = form(submit, "Log in", { User: user, Password: password });
    main.replaceChildren(
        el("section", { class: "card login stack" }, el("h1", {}, "Log in"), failure(message), fields),
    );
    nav.hidden = logout.hidden = true;
    password.focus();
}

/** Refreshes the page until a login is needed. */
async function poll() {
    try {
        const before = status;
        // A refused request is not repeated, because each would add a line to the audit log.
        if (status !== null) status = /** @type {?Status} */ (await get("v1/status").catch(ifForbidden(() => null)));
        node.textContent = status
            ? `${status.cluster} · ${status.node_id} · v${status.version}`
            : `${user.value} · no access to the status`;
        alert.textContent = "";
        nav.hidden = false;
        logout.hidden = !hasCredentials();
        if (before === undefined || (before && !status)) showView();
        else await refreshView();
    } catch (error) {
        const message = error instanceof Error ? error.message : String(error);
        if (needsLogin(error)) {
            alert.textContent = node.textContent = "";
            showLogin(hasCredentials() ? message : "");
            clearCredentials();
            status = undefined;
            return;
        }
        alert.textContent = status ? `${message} The page shows the last known state.` : message;
    }
    setTimeout(poll, REFRESH_MS);
}

addEventListener("hashchange", showView);
logout.addEventListener("click", () => location.reload());
poll();
