// The controls that change one key, with --ui-writable. Each change is a transaction that fails if another client has
// changed the key since the user saw it.

import { post } from "./api.js";
import { alert, button, el } from "./dom.js";
import { SHOWN_MAX, decode, encode, text } from "./value.js";

/** The `mod_revision` of a key that does not exist. */
const ABSENT = "0";

/** Returns an unsaved edit: its field, the revision on which it is based, and the value that it has last sent. */
export function draft(written = "", base = ABSENT) {
  const field = el("textarea", { rows: 10, spellcheck: "false", "aria-label": "New value" });
  field.value = written;
  return { field, base, sent: null };
}

export class Editor {
  element = el("div", { class: "controls" });
  #message = alert("");
  #key;
  #drafts;
  #onAttempt;
  #kv;

  /** `drafts` outlives the editor, and has the unsaved edits by key in base64. `onAttempt` follows each write. */
  constructor(key, drafts, onAttempt) {
    this.#key = encode(key);
    this.#drafts = drafts;
    this.#onAttempt = onAttempt;
  }

  /** Shows the controls for another version of the key, which is undefined if the key does not exist. */
  show(kv) {
    this.#kv = kv;
    const edit = this.#drafts.get(this.#key);
    // A write can succeed although its response is lost.
    if (!edit || (kv && kv.mod_revision !== edit.base && (kv.value ?? "") === edit.sent)) this.#idle();
    else if (!this.element.contains(edit.field)) this.#edit(edit);
  }

  #draw(...parts) {
    this.#message.textContent = "";
    this.element.replaceChildren(...parts.filter(Boolean), this.#message);
  }

  #idle() {
    this.#drafts.delete(this.#key);
    const kv = this.#kv;
    if (!kv) return this.#draw();
    const written = text(decode(kv.value));
    // A <textarea> would normalize carriage returns.
    const isEditable = written !== null && !written.includes("\r") && written.length <= SHOWN_MAX;
    this.#draw(isEditable && button("Edit", () => this.#edit(draft(written, kv.mod_revision))), button("Delete", () => this.#confirm(kv)));
  }

  #edit(edit) {
    this.#drafts.set(this.#key, edit);
    const save = async () => {
      edit.sent = encode(new TextEncoder().encode(edit.field.value));
      const found = await this.#write(edit.base, { request_put: { key: this.#key, value: edit.sent, ignore_lease: edit.base !== ABSENT } });
      if (!found) return;
      const cause = edit.base === ABSENT ? "the key already exists" : "the key has changed since it was shown";
      Object.assign(edit, { base: found, sent: null });
      this.#edit(edit);
      this.#message.textContent = `Not applied: ${cause}. Compare its current value above, and save again to replace it.`;
    };
    this.#draw(edit.field, button(edit.base === ABSENT ? "Create" : "Save", save, "primary"), button("Cancel", () => this.#idle()));
    edit.field.focus();
  }

  #confirm(kv) {
    const remove = async () => {
      if (!(await this.#write(kv.mod_revision, { request_delete_range: { key: this.#key } }))) return;
      this.#idle();
      this.#message.textContent = "Not applied: the key has changed since it was shown.";
    };
    const keep = button("Keep it", () => this.#idle());
    this.#draw(el("p", {}, "Delete this key?"), button("Delete it", remove, "danger"), keep);
    keep.focus();
  }

  /** Performs one operation if the key still has `revision`. If it has another revision, returns that. */
  async #write(revision, operation) {
    const key = this.#key;
    try {
      const compare = [{ key, target: "MOD", result: "EQUAL", mod_revision: revision }];
      const { succeeded, responses } = await post("/v3/kv/txn", { compare, success: [operation], failure: [{ request_range: { key, keys_only: true } }] });
      if (!succeeded) return responses[0].response_range.kvs?.[0].mod_revision ?? ABSENT;
      this.#idle();
    } catch (error) {
      const isOpen = error.status === 0 || error.status >= 500;
      this.#message.textContent = error.message + (isOpen ? " – The change may still be applied." : "");
    } finally {
      this.#onAttempt();
    }
  }
}
