// The live list of changes: a watch on the opened keys, which ends when the page is hidden, and resumes where it ended. It
// pauses if changes arrive too fast to read, so that the page never puts significant load on the member.

import { RETRY, pause, watch } from "./api.js";
import { button, count, el, size } from "./dom.js";
import { decode, visible } from "./value.js";

const SHOWN_MAX = 50;
/** The watch pauses above this many changes per second. */
const CHANGES_MAX = 200;

const clock = () => new Date().toLocaleTimeString();

export class Live {
  #list = el("ol", { class: "changes", "aria-label": "Latest changes, newest first" });
  #note = el("p", { class: "note", role: "status" });
  #resume = button("Resume", () => this.start());
  #range = null;
  /** The revision up to which the list is complete; null makes the watch begin at the present. */
  #revision = null;
  /** The revision of the latest change. */
  #changed = 0;
  #isWatching = true;
  /** Whether the watch has failed since `refreshed`. The cluster may then have been restored. */
  #hasFailed = false;
  #stop = null;
  #onChange;
  #onOpen;

  constructor(onChange, onOpen) {
    this.#onChange = onChange;
    this.#onOpen = onOpen;
    this.#resume.hidden = true;
    this.element = el("section", { class: "live" }, el("h2", {}, "Live changes"), this.#note, this.#resume, this.#list);
  }

  /** Lists the changes of `range` after `revision`. */
  follow(range, revision) {
    [this.#range, this.#revision] = [range, revision];
    this.#list.replaceChildren();
    [this.#changed, this.#isWatching] = [0, true];
  }

  /** Notes that the keys were read anew. */
  refreshed() {
    this.#hasFailed = false;
  }

  /** Returns whether a key may have changed after `revision`. */
  mayHaveChanged(revision) {
    return !this.#isWatching || this.#hasFailed || this.#changed > revision;
  }

  stop() {
    this.#stop?.abort();
    this.#isWatching = false;
    this.#onChange([]);
  }

  async start() {
    this.#stop?.abort();
    if (!this.#range) return;
    const { signal } = (this.#stop = new AbortController());
    this.#resume.hidden = true;
    this.#note.textContent = "Connecting …";
    while (!signal.aborted) {
      try {
        await this.#read(signal);
        // The changes in between are compacted, undone by a restore, or too many.
        this.#revision = null;
        this.#fail();
      } catch (error) {
        if (signal.aborted) return;
        this.#fail();
        this.#note.textContent = error.denied ? error.message : `${error.message} – Reconnecting …`;
        if (error.denied) return;
        await pause(RETRY);
      }
    }
  }

  async #read(signal) {
    let [second, seen] = [0, 0];
    for await (const { created, header, events = [] } of watch(this.#range, this.#revision, signal)) {
      signal.throwIfAborted();
      if (created) {
        this.#note.textContent = `Watching since ${clock()}.`;
        if (Number(header.revision) < this.#revision) return;
        this.#revision ??= Number(header.revision);
        this.#isWatching = true;
        this.#onChange([]);
      }
      const now = Math.floor(Date.now() / 1000);
      [second, seen] = [now, (now === second ? seen : 0) + events.length];
      if (seen > CHANGES_MAX) {
        this.stop();
        this.#resume.hidden = false;
        this.#note.textContent = `Paused: more than ${count(CHANGES_MAX)} changes per second.`;
        return;
      }
      if (events.length) this.#show(events);
    }
  }

  #show(events) {
    const time = clock();
    const rows = events.map(({ type, kv }) => {
      const key = decode(kv.key);
      const what = type === "DELETE" ? "deleted" : kv.version === "1" ? "created" : "changed";
      return el("li", {},
        el("time", {}, time), " ", el("span", { class: `kind ${what}` }, what), " ",
        button(visible(key), () => this.#onOpen(key), "link"),
        what !== "deleted" && el("span", { class: "note" }, ` ${size(decode(kv.value).length)}`));
    });
    this.#list.prepend(...rows.reverse());
    while (this.#list.childElementCount > SHOWN_MAX) this.#list.lastChild.remove();
    this.#changed = this.#revision = Number(events.at(-1).kv.mod_revision);
    this.#onChange(events.map(({ kv }) => kv.key));
  }

  #fail() {
    [this.#changed, this.#isWatching, this.#hasFailed] = [0, false, true];
    this.#onChange([]);
  }
}
