// The view of one key: its value in several formats, and its history. It is marked as old unless a quorum has confirmed
// it within the last seconds. It polls, because a browser has only six connections to a member without TLS.

import { RETRY, confirm, pause, post } from "./api.js";
import { alert, button, count, el, size, table } from "./dom.js";
import { Editor, draft } from "./editor.js";
import { SHOWN_MAX, decode, encode, lines, views, visible } from "./value.js";

/** The least time in milliseconds between two loads of a key that keeps changing. */
const RELOAD = 500;
const LOAD_SECONDS = 10;

const versionOf = ({ kvs }) => kvs?.[0].mod_revision ?? "0";
const number = (text) => count(BigInt(text ?? 0));

export class KeyView {
  element = el("section", { class: "key", tabindex: -1, "aria-label": "Key", hidden: true });
  key = null;
  /** The past revision that the user has chosen, or null. */
  revision = null;
  #writable;
  #onOpen;
  #onWritten;
  #drafts = new Map();
  /** The elements of the opened key, and what they show. */
  #view = null;
  #stop = null;

  constructor(writable, onOpen, onWritten) {
    this.#writable = writable;
    this.#onOpen = onOpen;
    this.#onWritten = onWritten;
  }

  /** Shows a key, at a past revision if one is given. An unsaved edit of another key is kept. */
  open(key, revision = null) {
    Object.assign(this, { key, revision });
    const attempted = () => {
      this.#onWritten();
      return this.#stop && this.start();
    };
    const editor = this.#writable && !revision ? new Editor(key, this.#drafts, attempted) : null;
    this.#view = { old: el("p", { class: "old", role: "status", hidden: true }), changed: null, value: el("div"), editor, history: el("div") };
    this.element.hidden = false;
    this.element.replaceChildren(el("p", { class: "note" }, "Loading…"));
    this.element.focus();
    this.#onOpen();
    this.start();
  }

  /** Shows the form for a new key's value. */
  create(key) {
    if (!this.#drafts.has(encode(key))) this.#drafts.set(encode(key), draft());
    this.open(key);
  }

  /** Looks at the key soon if it is among `keys`, which are in base64. */
  changed(keys) {
    if (this.key && keys.includes(encode(this.key))) this.#view.changed?.();
  }

  stop() {
    this.#stop?.abort();
    this.#stop = null;
    if (this.#view?.value.firstChild) this.#markOld(this.#view, "it is being loaded.");
  }

  /** Keeps the view current. Resolves after the first load. */
  start() {
    this.#stop?.abort();
    if (!this.key) return;
    const { signal } = (this.#stop = new AbortController());
    return new Promise((onLoaded) => this.#follow(encode(this.key), this.#view, signal, onLoaded).finally(onLoaded));
  }

  async #follow(key, view, signal, onLoaded) {
    // After an interruption, the same revision may have another value, because the cluster may have been restored.
    let shown = null;
    while (!signal.aborted) {
      const changed = new Promise((resolve) => (view.changed = resolve));
      const earliest = pause(RELOAD);
      try {
        shown ??= await this.#load(key, view, signal).finally(onLoaded);
        const current = versionOf(await confirm(key));
        signal.throwIfAborted();
        if (current === shown) {
          view.old.hidden = true;
          await Promise.race([changed, pause(RETRY)]);
        } else {
          shown = await this.#load(key, view, signal);
          view.old.hidden = true;
        }
        await earliest;
      } catch (error) {
        if (signal.aborted) return;
        shown = null;
        this.#markOld(view, error.message);
        if (error.denied) return;
        await pause(RETRY);
      }
    }
  }

  #markOld(view, reason) {
    this.#frame(view);
    view.old.hidden = false;
    view.old.textContent = view.value.firstChild ? `This view may be outdated: ${reason}` : reason;
  }

  /** Redraws the parts that have changed, and returns the key's latest version. */
  async #load(key, view, signal) {
    const read = (more) => post("/v3/kv/range", { key, serializable: true, ...more }, LOAD_SECONDS);
    const revision = this.revision;
    const latest = await read({ keys_only: Boolean(revision) });
    const history = await post("/ui/api/changes", { key }, LOAD_SECONDS);
    // A past revision never changes, so its value stays also after its compaction.
    const found = !revision ? latest : !view.value.firstChild && (await read({ revision: String(revision) }).catch(unlessCompacted));
    signal.throwIfAborted();
    this.#frame(view);
    const kv = found.kvs?.[0];
    if (found && (!view.value.firstChild || view.kv?.mod_revision !== kv?.mod_revision || view.kv?.value !== kv?.value)) {
      view.kv = kv;
      view.value.replaceChildren(this.#value(kv, found.isCompacted));
      view.editor?.show(kv);
    }
    const extent = JSON.stringify(history);
    if (view.extent !== extent) view.history.replaceChildren(this.#history(key, history));
    view.extent = extent;
    return versionOf(latest);
  }

  #frame(view) {
    if (view.old.parentNode) return;
    const others = [...this.#drafts.keys()].filter((key) => key !== encode(this.key) || !view.editor).map(decode);
    const unsaved = others.length > 0 && el("p", { class: "note unsaved" }, "Unsaved edits: ", others.map((key) => [button(visible(key), () => this.open(key), "link"), " "]));
    const parts = [el("h2", { class: "name" }, visible(this.key)), unsaved, view.old, view.value, view.editor?.element, view.history];
    this.element.replaceChildren(...parts.filter(Boolean));
  }

  #value(kv, isCompacted) {
    const then = this.revision && el("p", { class: "past" }, `As it was at revision ${count(this.revision)}. `, button("Show the latest", () => this.open(this.key)));
    const absence = isCompacted ? "That revision was compacted." : then ? "The key did not exist then." : "There is no such key.";
    if (!kv) return el("div", {}, then, el("p", {}, absence));
    const value = decode(kv.value);
    const fact = (label, value) => [el("dt", {}, label), el("dd", {}, value)];
    return el("div", {}, then,
      el("dl", { class: "facts" },
        fact("Changed at revision", number(kv.mod_revision)),
        fact("Created at revision", number(kv.create_revision)),
        fact("Version", number(kv.version)),
        fact("Size", size(value.length)),
        kv.lease && kv.lease !== "0" && fact("Lease", BigInt.asUintN(64, BigInt(kv.lease)).toString(16))),
      valueView(value));
  }

  #history(key, { changes, next, compacted }) {
    const rows = el("div");
    const show = (change) => [
      button(count(change.revision), () => this.open(decode(key), change.revision), "link"),
      change.deleted ? "deleted" : change.version === 1 ? "created" : `version ${count(change.version)}`,
      change.deleted ? "–" : size(change.bytes),
    ];
    const draw = (all, next) => rows.replaceChildren(
      table("History", ["Revision", "Change", "Size"], all.map(show)),
      next
        ? button("Show older changes", () => more(all, next))
        : el("p", { class: "note" }, compacted > 0 ? `Changes before revision ${count(compacted)} were compacted.` : "There are no older changes."));
    const more = async (all, from) => {
      try {
        const older = await post("/ui/api/changes", { key, from });
        draw([...all, ...older.changes], older.next);
        rows.querySelector(":scope > button")?.focus();
      } catch (error) {
        rows.append(alert(error.message));
      }
    };
    draw(changes, next);
    return rows;
  }
}

function unlessCompacted(error) {
  if (!error.message.includes("has been compacted")) throw error;
  return { isCompacted: true };
}

/** Shows a value with a choice of formats. */
function valueView(bytes) {
  const forms = views(bytes);
  const shown = el("pre", { class: "value", tabindex: 0, "aria-label": "Value" });
  const rest = el("button", { type: "button", hidden: true }, "Show all");
  const show = (form) => {
    const whole = forms[form]();
    shown.replaceChildren(lines(whole.slice(0, SHOWN_MAX)));
    rest.hidden = whole.length <= SHOWN_MAX;
    rest.onclick = () => {
      shown.replaceChildren(lines(whole));
      rest.hidden = true;
    };
  };
  const names = Object.keys(forms);
  const choice = el("fieldset", { class: "forms" }, el("legend", {}, "Show the value as"),
    names.map((name, at) => el("label", {},
      el("input", { type: "radio", name: "form", value: name, checked: at === 0, on: { change: () => show(name) } }), name)));
  show(names[0]);
  return el("div", {}, choice, shown, rest);
}
