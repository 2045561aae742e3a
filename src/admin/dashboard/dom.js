// Builds elements. Strings always become text nodes, never markup.

/** @typedef {Node | string} Child */

/**
 * @template {Element} E
 * @param {E} element @param {Record<string, string | number>} attributes @param {Child[]} children
 * @returns {E}
 */
function fill(element, attributes, children) {
    for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
    element.append(...children);
    return element;
}

/**
 * @template {keyof HTMLElementTagNameMap} T
 * @param {T} tag @param {Record<string, string | number>} [attributes] @param {Child[]} children
 * @returns {HTMLElementTagNameMap[T]}
 */
export function el(tag, attributes = {}, ...children) {
    return fill(document.createElement(tag), attributes, children);
}

/** @param {string} tag @param {Record<string, string | number>} attributes @param {Child[]} children */
export function svg(tag, attributes, ...children) {
    return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), attributes, children);
}

/** @param {string} title @param {Child[]} children */
export function card(title, ...children) {
    return el("section", { class: "card" }, el("h2", {}, title), ...children);
}

/** @param {string} text */
export function note(text) {
    return el("p", { class: "muted" }, text);
}

/** @param {string} text */
export function code(text) {
    return el("code", {}, text);
}

/** @param {string} text @param {() => void} action */
export function button(text, action) {
    const element = el("button", { type: "button" }, text);
    element.addEventListener("click", action);
    return element;
}

/** @param {() => void} submit @param {string} action @param {Record<string, HTMLElement>} fields By label. */
export function form(submit, action, fields) {
    const labels = Object.entries(fields).map(([text, field]) => el("label", {}, text, field));
    const element = el("form", {}, ...labels, el("button", { type: "submit" }, action));
    element.addEventListener("submit", (event) => {
        event.preventDefault();
        submit();
    });
    return element;
}

/** @type {Record<string, string>} */
const TONES = {
    ...{ alive: "good", active: "good", present: "good", done: "good" },
    ...{ suspect: "warn", leaving: "warn", pending: "warn", running: "warn", absent: "warn" },
    ...{ down: "bad", dead: "bad", unreachable: "bad", "no leader": "bad" },
};

/** @param {string} state */
export function badge(state) {
    return el("span", { class: `badge ${TONES[state] ?? "muted"}` }, state);
}

/** A table that scrolls sideways if needed. @param {string} name @param {string[]} headings @param {Child[][]} rows */
export function table(name, headings, rows) {
    const head = el("tr", {}, ...headings.map((heading) => el("th", { scope: "col" }, heading)));
    const body = rows.map((row) => el("tr", {}, ...row.map((cell) => el("td", {}, cell))));
    const attributes = { class: "scroll", tabindex: 0, role: "group", "aria-label": name };
    return el("div", attributes, el("table", {}, el("thead", {}, head), el("tbody", {}, ...body)));
}

/**
 * Makes the children of `parent` equal to `children`. It keeps the nodes that exist, and with them the focus, selection
 * and scroll position. New listeners are therefore ignored.
 * @param {Node} parent @param {Node[]} children
 */
export function update(parent, ...children) {
    children.forEach((child, index) => {
        const old = parent.childNodes[index];
        if (!old) {
            parent.appendChild(child);
        } else if (
            old instanceof Element &&
            child instanceof Element &&
            old.cloneNode().isEqualNode(child.cloneNode())
        ) {
            update(old, ...child.childNodes);
        } else if (!old.isEqualNode(child)) {
            old.replaceWith(child);
        }
    });
    while (parent.childNodes.length > children.length) parent.lastChild?.remove();
}

/** @param {unknown} error */
export function failure(error) {
    return el("div", { class: "alert", role: "alert" }, error instanceof Error ? error.message : String(error));
}

/**
 * Returns a function that fills `parent` with the result of a task, or with its error. Only the latest task counts.
 * @param {HTMLElement} parent
 * @returns {(task: () => Promise<Child[]>) => Promise<void>}
 */
export function loader(parent) {
    let latest = 0;
    return async (task) => {
        const number = ++latest;
        const children = await task().catch((error) => [failure(error)]);
        if (number !== latest) return;
        const hadFocus = parent.contains(document.activeElement);
        parent.replaceChildren(...children);
        parent.tabIndex = -1;
        if (hadFocus) parent.focus();
    };
}
