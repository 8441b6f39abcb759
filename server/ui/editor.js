// The controls that change one key, with --ui-writable. Each change is a transaction that fails if another client has
// changed the key since the user saw it.

import { post } from "./api.js";
import { alert, button, el } from "./dom.js";
import { SHOWN_MAX, decode, encode, text } from "./value.js";

/** Returns an unsaved edit: its field, the version on which it is based, and the value that it has last sent. */
export function draft(written = "", base = undefined) {
  const field = el("textarea", { rows: 10, spellcheck: "false", "aria-label": "New value" });
  field.value = written;
  return { field, base, sent: null };
}

const typed = (edit) => encode(new TextEncoder().encode(edit.field.value));

export class Editor {
  element = el("div", { class: "controls" });
  #message = alert("");
  #key;
  #drafts;
  #onAttempt;
  #kv;

  /** `drafts` outlives the editor, and has the unsaved edits by key in base64. `onAttempt` reloads the key after a write. */
  constructor(key, drafts, onAttempt) {
    this.#key = encode(key);
    this.#drafts = drafts;
    this.#onAttempt = onAttempt;
  }

  /** Shows the controls for another version of the key, which is undefined if the key does not exist. */
  show(kv) {
    this.#kv = kv;
    const edit = this.#drafts.get(this.#key);
    // A write can succeed although its response is lost, and the user can type while it runs.
    const isSaved = edit && kv && kv.mod_revision !== edit.base?.mod_revision && (kv.value ?? "") === edit.sent;
    if (isSaved) edit.base = kv;
    if (!edit || (isSaved && typed(edit) === edit.sent)) this.#idle();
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
    this.#draw(isEditable && button("Edit", () => this.#edit(draft(written, kv))), button("Delete", () => this.#confirm(kv)));
  }

  #edit(edit) {
    this.#drafts.set(this.#key, edit);
    const save = async () => {
      const { base } = edit;
      edit.sent = typed(edit);
      const succeeded = await this.#write(base, { request_put: { key: this.#key, value: edit.sent, ignore_lease: Boolean(base) } });
      if (this.#drafts.get(this.#key) !== edit) return;
      if (succeeded && typed(edit) === edit.sent) this.#idle();
      if (succeeded !== false) return;
      Object.assign(edit, { base: this.#kv, sent: null });
      this.#edit(edit);
      const cause = base ? "the key has changed since it was shown" : "the key already exists";
      this.#message.textContent = `Not applied: ${cause}. Compare its value above, and save again to replace it.`;
    };
    this.#draw(edit.field, button(edit.base ? "Save" : "Create", save, "primary"), button("Cancel", () => this.#idle()));
    edit.field.focus();
  }

  #confirm(kv) {
    const remove = async () => {
      if ((await this.#write(kv, { request_delete_range: { key: this.#key } })) !== false) return;
      this.#idle();
      this.#message.textContent = "Not applied: the key has changed since it was shown.";
    };
    const keep = button("Keep it", () => this.#idle());
    this.#draw(el("p", {}, "Delete this key?"), button("Delete it", remove, "danger"), keep);
    keep.focus();
  }

  /** Performs one operation if the key is still at the version `base`. Returns whether it was, or nothing after an error. */
  async #write(base, operation) {
    const equal = (target, fields) => ({ key: this.#key, target, result: "EQUAL", ...fields });
    const compare = [equal("MOD", { mod_revision: base?.mod_revision ?? "0" })];
    // Revisions repeat after a restore. A large value could exceed the limit of a request.
    if (base && !(base.value?.length > 4 * SHOWN_MAX)) compare.push(equal("VALUE", { value: base.value ?? "" }));
    try {
      return Boolean((await post("/v3/kv/txn", { compare, success: [operation] })).succeeded);
    } catch (error) {
      const isOpen = error.status === 0 || error.status >= 500;
      this.#message.textContent = error.message + (isOpen ? " – The change may still be applied." : "");
    } finally {
      await this.#onAttempt();
    }
  }
}
