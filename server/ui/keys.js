// The key browser: the tree of a prefix, the opened key and the live changes. The tree is marked as old once a key may have
// changed. The browser tab remembers the view, so that it survives a reload.

import { post, user } from "./api.js";
import { alert, button, el } from "./dom.js";
import { KeyView } from "./key.js";
import { Live } from "./live.js";
import { Tree, rangeOf } from "./tree.js";
import { decode, encode, parse, plain, rangeEnd, visible } from "./value.js";

const VIEW = "cairn-view";

export class KeysPage {
  #prefix = el("input", { id: "prefix", autocomplete: "off", autocapitalize: "off", spellcheck: "false", "aria-describedby": "prefix-help" });
  #delimiter = el("input", { id: "delimiter", value: "/", size: 3, autocomplete: "off" });
  #tree = el("div", { class: "tree", "aria-busy": "false" });
  #old = el("p", { class: "old", role: "status", hidden: true }, "This list may be outdated.");
  #key;
  #live;
  #scope = null;
  #pages = {};
  /** The revision that the tree shows. */
  #revision = null;
  #isFollowed = false;
  #isShown = false;
  #generation = 0;

  constructor(root, writable) {
    this.#key = new KeyView(writable, () => this.#update(), () => this.#load());
    const changed = (keys) => {
      this.#markAge();
      this.#key.changed(keys);
    };
    this.#live = new Live(changed, (key) => this.#key.open(key));
    const submit = (event) => {
      event.preventDefault();
      this.#openPrefix(parse(this.#prefix.value));
    };
    root.append(
      el("h1", {}, "Keys"),
      el("form", { class: "where", on: { submit } },
        el("label", { for: "prefix" }, "Prefix"), this.#prefix,
        el("label", { for: "delimiter" }, "Delimiter"), this.#delimiter,
        el("button", { type: "submit", class: "primary" }, "Open"),
        writable && button("New key", () => this.#prefix.value && this.#key.create(parse(this.#prefix.value))),
        el("p", { id: "prefix-help", class: "note" }, "Write other bytes as \\x00, and a backslash as \\\\."),
        el("p", { class: "note" }, "These sizes leave out old revisions. ", el("a", { href: "#top" }, "Top"), " shows the space with the history.")),
      el("div", { class: "browser" },
        el("section", { "aria-label": "Keys by prefix" }, this.#tree),
        el("div", {}, this.#key.element, this.#live.element)));
  }

  start() {
    this.#isShown = true;
    if (this.#scope) {
      this.#key.start();
      return this.#live.start();
    }
    const { scope, pages, key, revision } = JSON.parse(sessionStorage.getItem(VIEW) ?? "{}");
    if (scope) this.#open(scope, pages);
    else this.#openPrefix(new Uint8Array());
    if (key) this.#key.open(decode(key), revision);
  }

  stop() {
    this.#isShown = false;
    this.#key.stop();
    this.#live.stop();
  }

  #openPrefix(prefix) {
    this.#open({ prefix: encode(prefix), delimiter: encode(parse(this.#delimiter.value)) });
  }

  #open(scope, pages = {}) {
    [this.#scope, this.#pages, this.#isFollowed, this.#revision] = [scope, pages, false, null];
    this.#prefix.value = plain(decode(scope.prefix));
    if ("delimiter" in scope) this.#delimiter.value = plain(decode(scope.delimiter));
    this.#live.stop();
    this.#load();
  }

  async #load() {
    const generation = ++this.#generation;
    this.#tree.setAttribute("aria-busy", "true");
    const tree = new Tree(this.#scope, this.#pages, () => this.#update(), (key) => this.#key.open(key));
    const { parts = [], revision = null, error } = await tree.load().catch((error) => ({ error }));
    const readable = error?.denied ? await readableRanges() : null;
    if (generation !== this.#generation) return;
    // A user who may not read all keys begins with those that the roles allow.
    const isStart = this.#scope.prefix === "" && readable?.length > 0;
    const only = isStart && readable.length === 1 && readable[0].key && readable[0];
    if (only?.range_end) return this.#openRange(only);
    if (error && !isStart) parts.push(alert(error.message));
    if (readable) parts.push(this.#ranges(readable));
    this.#tree.replaceChildren(this.#old, ...parts, button("Refresh", () => this.#load(), "reload"));
    this.#tree.setAttribute("aria-busy", "false");
    this.#revision = revision;
    this.#live.refreshed();
    this.#live.element.hidden = isStart;
    if (!this.#isFollowed && !isStart) {
      this.#isFollowed = !error;
      this.#live.follow(rangeOf(this.#scope), revision);
      if (this.#isShown) this.#live.start();
    }
    if (only && !this.#key.key) this.#openRange(only);
    this.#markAge();
    this.#update();
  }

  #markAge() {
    this.#old.hidden = this.#revision === null || !this.#live.mayHaveChanged(this.#revision);
  }

  /** Marks the opened key in the tree, and remembers the view. */
  #update() {
    if (!this.#isShown) return;
    const key = this.#key.key && encode(this.#key.key);
    for (const row of this.#tree.querySelectorAll(".leaf")) row.ariaCurrent = row.dataset.key === key ? "true" : null;
    sessionStorage.setItem(VIEW, JSON.stringify({ scope: this.#scope, pages: this.#pages, key, revision: this.#key.revision }));
  }

  #ranges(readable) {
    if (!readable.length) return el("p", {}, `The roles of ${user()} grant no read access.`);
    const label = (range) => {
      const [key, end] = [visible(decode(range.key)), decode(range.range_end)];
      return !end.length ? key : isPrefix(range) ? [key, "…"] : end.join() === "0" ? [key, " and all later keys"] : [key, " to ", visible(end)];
    };
    return el("div", {}, el("p", {}, `${user()} may read:`),
      el("ul", { class: "links" }, readable.map((range) => el("li", {}, button(label(range), () => this.#openRange(range), "link")))));
  }

  #openRange(range) {
    if (!range.range_end) this.#key.open(decode(range.key));
    else if (isPrefix(range)) this.#openPrefix(decode(range.key));
    else this.#open(range);
  }
}

const isPrefix = ({ key, range_end }) => encode(rangeEnd(decode(key))) === range_end;

/** The distinct ranges that the user may read; null if they are unknown. */
async function readableRanges() {
  const name = user();
  if (!name) return null;
  try {
    const { roles = [] } = await post("/v3/auth/user/get", { name });
    const responses = await Promise.all(roles.map((role) => post("/v3/auth/role/get", { role })));
    const readable = responses.flatMap(({ perm = [] }) => perm).filter(({ permType = "READ" }) => permType !== "WRITE");
    return [...new Map(readable.map(({ key, range_end }) => [`${key} ${range_end}`, { key, range_end }])).values()];
  } catch {
    // The caller shows the original error.
    return null;
  }
}
