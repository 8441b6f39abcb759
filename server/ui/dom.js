// Builds and updates DOM elements. Strings become only text nodes and attributes, and are never parsed as markup, so
// keys and values cannot inject HTML.

const SVG = "http://www.w3.org/2000/svg";

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name === "on") {
      for (const [event, listener] of Object.entries(value)) element.addEventListener(event, listener);
    } else if (value !== null && value !== undefined && value !== false) {
      element.setAttribute(name, value === true ? "" : value);
    }
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false));
  return element;
}

/** Creates an element. `attributes.on` holds its event listeners, and string children become text nodes. */
export function el(name, attributes = {}, ...children) {
  return fill(document.createElement(name), attributes, children);
}

/** Creates a button that acts once for a double click, and ignores clicks while its asynchronous `action` runs. */
export function button(label, action, kind = null) {
  let isBusy = false;
  const click = async ({ detail }) => {
    if (isBusy || detail > 1) return;
    isBusy = true;
    try {
      await action();
    } finally {
      isBusy = false;
    }
  };
  return el("button", { type: "button", class: kind, on: { click } }, label);
}

export const alert = (text) => el("p", { role: "alert", class: "error" }, text);

/** Creates an SVG element. */
export function svg(name, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, name), attributes, children);
}

/**
 * Updates `current` to match `next`. Unchanged nodes are kept, with their focus and selection. Event listeners are not
 * copied.
 */
export function patch(current, next) {
  for (const { name } of [...current.attributes]) {
    // The user controls whether a <details> element is open.
    if (!next.hasAttribute(name) && name !== "open") current.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (name !== "open" && current.getAttribute(name) !== value) current.setAttribute(name, value);
  }
  const wanted = [...next.childNodes];
  while (current.childNodes.length > wanted.length) current.lastChild.remove();
  wanted.forEach((child, at) => {
    const old = current.childNodes[at];
    if (!old) {
      current.append(child);
    } else if (old.nodeName !== child.nodeName || old.id !== child.id) {
      old.replaceWith(child);
    } else if (old.nodeType === Node.TEXT_NODE) {
      if (old.data !== child.data) old.data = child.data;
    } else {
      patch(old, child);
    }
  });
}

/**
 * Creates a table that becomes a list of cards on a phone. Each row has one cell per header: a string, a node or a list
 * of them. The ARIA roles are explicit, because browsers drop the implicit roles when the CSS layout changes.
 */
export function table(caption, headers, rows) {
  const cell = (content, at) => {
    const label = { role: at === 0 ? "rowheader" : "cell", "data-label": headers[at] };
    return at === 0 ? el("th", { scope: "row", ...label }, content) : el("td", label, content);
  };
  // A narrow table fits on a phone as it is.
  return el("table", { role: "table", class: headers.length > 3 && "folds" },
    el("caption", {}, caption),
    el("thead", { role: "rowgroup" },
      el("tr", { role: "row" }, headers.map((text) => el("th", { scope: "col", role: "columnheader" }, text)))),
    el("tbody", { role: "rowgroup" },
      rows.map((cells) => el("tr", { role: "row" }, cells.map(cell)))));
}

const number = new Intl.NumberFormat("en", { maximumFractionDigits: 1 });
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

export const count = (value) => number.format(value);

/** Formats a rate per second, with a decimal only below 10. */
export const rate = (value) => (value === null ? "…" : number.format(value < 10 ? value : Math.round(value)));

export function plural(value, one, many = one + "s") {
  return `${count(value)} ${value === 1 ? one : many}`;
}

/** Formats a size in binary units, as the findings do. */
export function size(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let unit = 0;
  for (; bytes >= 1024 && unit < units.length - 1; unit++) bytes /= 1024;
  return `${number.format(bytes)}\u00a0${units[unit]}`;
}

export function duration(seconds) {
  if (seconds < 0.001) return `${short.format(seconds * 1e6)}\u00a0µs`;
  if (seconds < 1) return `${short.format(seconds * 1e3)}\u00a0ms`;
  if (seconds < 120) return `${short.format(seconds)}\u00a0s`;
  if (seconds < 7200) return plural(Math.round(seconds / 60), "minute");
  if (seconds < 172800) return plural(Math.round(seconds / 3600), "hour");
  return plural(Math.round(seconds / 86400), "day");
}
