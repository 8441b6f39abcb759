// The key browser: a tree whose levels load when they are expanded. The member computes the count and size of each
// branch, and returns at most 200 entries per request, however many keys exist.

import { post, user } from "./api.js";
import { count, el, plural, size } from "./dom.js";
import { KeyView } from "./key.js";
import { Live, rangeEnd } from "./live.js";
import { decode, encode, parse, plain, visible } from "./value.js";

export class KeysPage {
  #prefix = el("input", { id: "prefix", autocomplete: "off", autocapitalize: "off", spellcheck: "false", "aria-describedby": "prefix-help" });
  #delimiter = el("input", { id: "delimiter", value: "/", size: 3, autocomplete: "off" });
  #tree = el("div", { class: "tree", "aria-busy": "false" });
  #onLoginRequired;
  #key;
  #live;
  #opened = null;
  #generation = 0;

  constructor(root, writable, onLoginRequired) {
    this.#onLoginRequired = onLoginRequired;
    this.#key = new KeyView(writable, () => this.#load());
    this.#live = new Live((keys) => this.#key.changed(keys), (key) => this.#key.open(key));
    const submit = (event) => {
      event.preventDefault();
      this.open(parse(this.#prefix.value));
    };
    const create = () => this.#prefix.value && this.#key.create(parse(this.#prefix.value));
    root.append(
      el("h1", {}, "Keys"),
      el("form", { class: "where", on: { submit } },
        el("label", { for: "prefix" }, "Prefix"), this.#prefix,
        el("label", { for: "delimiter" }, "Delimiter"), this.#delimiter,
        el("button", { type: "submit", class: "primary" }, "Open"),
        writable && el("button", { type: "button", on: { click: create } }, "New key"),
        el("p", { id: "prefix-help", class: "note" }, "Write other bytes as \\x00, and a backslash as \\\\."),
        el("p", { class: "note" }, "These sizes leave out old revisions. ", el("a", { href: "#top" }, "Top"), " shows the space with the history.")),
      el("div", { class: "browser" },
        el("section", { "aria-label": "Keys by prefix" }, this.#tree),
        el("div", {}, this.#key.element, this.#live.element)));
  }

  start() {
    if (this.#opened === null) this.open(new Uint8Array());
    else this.#live.start();
  }

  stop() {
    this.#live.stop();
  }

  open(prefix) {
    this.#opened = prefix;
    this.#prefix.value = plain(prefix);
    this.#live.follow(prefix);
    return this.#load();
  }

  async #load() {
    const generation = ++this.#generation;
    this.#tree.setAttribute("aria-busy", "true");
    const list = el("ul");
    const head = el("p", { class: "note", role: "status" });
    let parts = [head, list];
    try {
      const { groups, next } = await this.#fill(list, this.#opened);
      const sum = (field) => groups.reduce((total, group) => total + group[field], 0);
      const all = !next && groups.every((group) => group.complete);
      head.textContent = groups.length
        ? `${all ? "" : "More than "}${plural(sum("keys"), "key")}, ${size(sum("bytes"))}`
        : "There are no keys with this prefix.";
    } catch (error) {
      if (error.login) return this.#onLoginRequired(error);
      parts = [el("p", { role: "alert", class: "error" }, error.message), error.denied && (await this.#readable())];
    }
    if (generation !== this.#generation) return;
    const reload = parts[0] === head && el("button", { type: "button", class: "reload", on: { click: () => this.#load() } }, "Refresh");
    this.#tree.replaceChildren(...[...parts, reload].filter(Boolean));
    this.#tree.setAttribute("aria-busy", "false");
  }

  /** Appends one page of a level, followed by a button for the next page if there is one. */
  async #fill(list, prefix, from = "") {
    const delimiter = encode(parse(this.#delimiter.value));
    const page = await post("/ui/api/groups", { prefix: encode(prefix), delimiter, from });
    const rows = page.groups.map((group) => this.#row(prefix, group));
    list.append(...rows);
    if (page.next) {
      const more = el("li", {}, el("button", { type: "button", on: { click: () => this.#more(more, list, prefix, page.next) } }, "Show more"));
      list.append(more);
    }
    // Expand a level's only branch automatically.
    if (!from && rows.length === 1 && !page.next && page.groups[0].modified === null) rows[0].firstChild.click();
    return { ...page, rows };
  }

  async #more(button, list, prefix, from) {
    try {
      const { rows } = await this.#fill(list, prefix, from);
      button.remove();
      rows[0]?.firstChild.focus();
    } catch (error) {
      button.append(el("p", { role: "alert", class: "error" }, error.message));
    }
  }

  #row(prefix, group) {
    const name = decode(group.name);
    const label = el("span", { class: "name" }, visible(name.subarray(prefix.length)));
    const bytes = el("span", { class: "size" }, (group.complete ? "" : "> ") + size(group.bytes));
    if (group.modified !== null) {
      const open = (event) => {
        this.#tree.querySelector("[aria-current]")?.removeAttribute("aria-current");
        event.currentTarget.setAttribute("aria-current", "true");
        this.#key.open(name);
      };
      return el("li", {}, el("button", { type: "button", class: "row leaf", on: { click: open } }, label, bytes));
    }
    const keys = el("span", { class: "count" }, (group.complete ? "" : "> ") + plural(group.keys, "key"));
    const toggle = async ({ currentTarget: button }) => {
      const below = button.nextElementSibling;
      if (below) {
        below.hidden = !below.hidden;
        button.setAttribute("aria-expanded", String(!below.hidden));
        return;
      }
      const list = el("ul");
      button.after(list);
      button.setAttribute("aria-expanded", "true");
      try {
        await this.#fill(list, name);
      } catch (error) {
        list.append(el("li", { role: "alert", class: "error" }, error.message));
      }
    };
    return el("li", {}, el("button", { type: "button", class: "row branch", "aria-expanded": "false", on: { click: toggle } }, label, keys, bytes));
  }

  /** Lists the ranges that the user may read. */
  async #readable() {
    const name = user();
    if (!name) return null;
    try {
      const { roles = [] } = await post("/v3/auth/user/get", { name });
      const responses = await Promise.all(roles.map((role) => post("/v3/auth/role/get", { role })));
      const readable = responses.flatMap(({ perm = [] }) => perm).filter(({ permType = "READ" }) => permType !== "WRITE");
      if (!readable.length) return el("p", {}, `The roles of ${name} grant no read access.`);
      return el("div", {}, el("p", {}, `${name} may read:`), el("ul", { class: "links" }, readable.map((range) => this.#range(range))));
    } catch {
      // The caller already shows the original error.
      return null;
    }
  }

  #range(range) {
    const [key, end] = [decode(range.key), decode(range.range_end)];
    const whole = encode(rangeEnd(key)) === encode(end);
    if (end.length && !whole) return el("li", {}, visible(key), " to ", visible(end));
    const open = () => (whole ? this.open(key) : this.#key.open(key));
    return el("li", {}, el("button", { type: "button", class: "link", on: { click: open } }, visible(key), whole && "…"));
  }
}
