// The view of one key: its value in several formats, its history and, with --ui-writable, controls to change it. Each
// change is a transaction that fails if another client has changed the key in the meantime.

import { post } from "./api.js";
import { count, el, size, table } from "./dom.js";
import { SHOWN_MAX, decode, encode, plain, text, views, visible } from "./value.js";

const number = (text) => count(BigInt(text ?? 0));

export class KeyView {
  #writable;
  #onWritten;
  #key = null;
  #generation = 0;
  #editing = false;

  constructor(writable, onWritten) {
    this.#writable = writable;
    this.#onWritten = onWritten;
    this.element = el("section", { class: "key", tabindex: -1, "aria-label": "Key", hidden: true });
  }

  /** Shows a key, at a past revision if one is given. */
  async open(key, revision = null, focus = true) {
    const generation = ++this.#generation;
    this.#key = key;
    this.#editing = false;
    const encoded = encode(key);
    let parts;
    try {
      const range = { key: encoded, serializable: true, ...(revision && { revision: String(revision) }) };
      const [found, history] = await Promise.all([post("/v3/kv/range", range), post("/ui/api/changes", { key: encoded })]);
      parts = this.#parts(found.kvs?.[0], revision, history);
    } catch (error) {
      parts = [el("p", { role: "alert", class: "error" }, error.message)];
    }
    if (generation !== this.#generation) return;
    this.element.hidden = false;
    this.element.replaceChildren(el("h2", { class: "name" }, visible(key)), ...parts.flat(Infinity).filter(Boolean));
    if (focus) this.element.focus();
  }

  /** Reloads the view if its key is among the changed `keys`, which are in base64. */
  changed(keys) {
    if (this.#key && !this.#editing && keys.includes(encode(this.#key))) this.open(this.#key, null, false);
  }

  #parts(kv, revision, history) {
    const then = revision && el("p", { class: "past" }, `As it was at revision ${count(revision)}. `,
      el("button", { type: "button", on: { click: () => this.open(this.#key) } }, "Show the latest"));
    if (!kv) return [then, el("p", {}, revision ? "The key did not exist then." : "There is no such key."), this.#history(history)];
    const value = decode(kv.value);
    const fact = (label, value) => [el("dt", {}, label), el("dd", {}, value)];
    return [
      then,
      el("dl", { class: "facts" },
        fact("Changed at revision", number(kv.mod_revision)),
        fact("Created at revision", number(kv.create_revision)),
        fact("Version", number(kv.version)),
        fact("Size", size(value.length)),
        kv.lease && kv.lease !== "0" && fact("Lease", BigInt.asUintN(64, BigInt(kv.lease)).toString(16))),
      valueView(value),
      this.#writable && !revision && this.#controls(kv, value),
      this.#history(history),
    ];
  }

  #history({ changes, next, compacted }) {
    const rows = el("div");
    const show = (page) => page.map((change) => [
      el("button", { type: "button", class: "link", on: { click: () => this.open(this.#key, change.revision) } }, count(change.revision)),
      change.deleted ? "deleted" : change.version === 1 ? "created" : `version ${count(change.version)}`,
      change.deleted ? "–" : size(change.bytes),
    ]);
    const all = [...changes];
    const draw = (next) => rows.replaceChildren(
      table("History", ["Revision", "Change", "Size"], show(all)),
      next
        ? el("button", { type: "button", on: { click: () => more(next) } }, "Show older changes")
        : el("p", { class: "note" }, compacted > 0 ? `Changes before revision ${count(compacted)} were compacted.` : "There are no older changes."));
    const more = async (from) => {
      try {
        const older = await post("/ui/api/changes", { key: encode(this.#key), from });
        all.push(...older.changes);
        draw(older.next);
        rows.querySelector(":scope > button")?.focus();
      } catch (error) {
        rows.append(el("p", { role: "alert", class: "error" }, error.message));
      }
    };
    draw(next);
    return rows;
  }

  #controls(kv, value) {
    const box = el("div", { class: "controls" });
    const message = el("p", { role: "alert", class: "error" });
    const button = (label, click, kind = "") => el("button", { type: "button", class: kind, on: { click } }, label);
    const written = text(value);
    // A <textarea> would normalize carriage returns.
    const editable = written !== null && !written.includes("\r") && value.length <= SHOWN_MAX;
    const write = (operation) => this.#write(kv.key, "MOD", kv.mod_revision, operation, message);
    const idle = () => {
      this.#editing = false;
      box.replaceChildren(...[editable && button("Edit", edit), button("Delete", confirmDelete)].filter(Boolean), message);
    };
    const edit = () => {
      this.#editing = true;
      const field = el("textarea", { rows: 10, spellcheck: "false", "aria-label": "New value" });
      field.value = written;
      const save = () => write({ request_put: { key: kv.key, value: encode(new TextEncoder().encode(field.value)), ignore_lease: true } });
      box.replaceChildren(field, button("Save", save, "primary"), button("Cancel", idle), message);
      field.focus();
    };
    const confirmDelete = () => {
      this.#editing = true;
      const keep = button("Keep it", idle);
      box.replaceChildren(el("p", {}, "Delete this key?"), button("Delete it", () => write({ request_delete_range: { key: kv.key } }), "danger"), keep, message);
      keep.focus();
    };
    idle();
    return box;
  }

  /** Performs one operation, if the key still has the given revision. */
  async #write(key, target, revision, operation, message) {
    const field = target === "MOD" ? "mod_revision" : "create_revision";
    try {
      const compare = [{ key, target, result: "EQUAL", [field]: revision }];
      const { succeeded } = await post("/v3/kv/txn", { compare, success: [operation] });
      if (!succeeded) {
        message.textContent = target === "MOD" ? "Not applied: the key has changed since it was shown." : "Not applied: the key already exists.";
        return;
      }
    } catch (error) {
      message.textContent = error.message;
      return;
    }
    await this.open(decode(key));
    this.#onWritten();
  }

  /** Shows the form for a new key's value. */
  create(key) {
    this.#generation++;
    this.#key = key;
    this.#editing = true;
    const message = el("p", { role: "alert", class: "error" });
    const field = el("textarea", { rows: 10, spellcheck: "false", "aria-label": `Value of ${plain(key)}` });
    const encoded = encode(key);
    const save = () => this.#write(encoded, "CREATE", "0", { request_put: { key: encoded, value: encode(new TextEncoder().encode(field.value)) } }, message);
    this.element.hidden = false;
    this.element.replaceChildren(el("h2", { class: "name" }, visible(key)), el("p", {}, "A new key"), field,
      el("button", { type: "button", class: "primary", on: { click: save } }, "Create"), message);
    field.focus();
  }
}

/** Shows a value with a choice of formats. */
function valueView(bytes) {
  const forms = views(bytes);
  const shown = el("pre", { class: "value", tabindex: 0, "aria-label": "Value" });
  const rest = el("button", { type: "button", hidden: true }, "Show all");
  const show = (form) => {
    const whole = forms[form]();
    shown.textContent = whole.slice(0, SHOWN_MAX);
    rest.hidden = whole.length <= SHOWN_MAX;
    rest.onclick = () => {
      shown.textContent = whole;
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
