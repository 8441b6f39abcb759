// The live list of changes: a watch on the opened prefix, which ends when the page is hidden. It pauses if changes
// arrive too fast to read, so that the page never puts significant load on the member.

import { stream } from "./api.js";
import { count, el, size } from "./dom.js";
import { decode, encode, visible } from "./value.js";

const SHOWN_MAX = 50;
/** The watch pauses above this many changes per second. */
const CHANGES_MAX = 200;
/** The delay in milliseconds before a broken stream is reopened. */
const RETRY = 3000;

/** The `range_end` that covers all keys with a prefix. */
export function rangeEnd(prefix) {
  const end = [...prefix];
  while (end.length) {
    const last = end.pop();
    if (last < 255) return Uint8Array.from([...end, last + 1]);
  }
  return Uint8Array.from([0]);
}

const clock = () => new Date().toLocaleTimeString();

export class Live {
  #list = el("ol", { class: "changes", "aria-label": "Latest changes, newest first" });
  #note = el("p", { class: "note", role: "status" });
  #resume = el("button", { type: "button", hidden: true, on: { click: () => this.start() } }, "Resume");
  #prefix = null;
  #stop = null;
  #onChange;
  #onOpen;

  constructor(onChange, onOpen) {
    this.#onChange = onChange;
    this.#onOpen = onOpen;
    this.element = el("section", { class: "live" }, el("h2", {}, "Live changes"), this.#note, this.#resume, this.#list);
  }

  follow(prefix) {
    this.#prefix = prefix;
    this.#list.replaceChildren();
    this.start();
  }

  stop() {
    this.#stop?.abort();
    this.#stop = null;
  }

  async start() {
    this.stop();
    if (this.#prefix === null) return;
    const stop = (this.#stop = new AbortController());
    this.#resume.hidden = true;
    this.#setNote("Connecting …");
    try {
      const key = this.#prefix.length ? this.#prefix : Uint8Array.from([0]);
      const watch = { create_request: { key: encode(key), range_end: encode(rangeEnd(this.#prefix)) } };
      await this.#read(stream("/v3/watch", watch, stop.signal), stop);
    } catch (error) {
      if (stop.signal.aborted) return;
      if (error.login || error.denied) return this.#setNote(error.message);
    }
    if (stop.signal.aborted) return;
    this.#setNote("Connection lost. Reconnecting …");
    setTimeout(() => stop === this.#stop && this.start(), RETRY);
  }

  async #read(responses, stop) {
    let [second, seen] = [0, 0];
    for await (const { result, error } of responses) {
      if (stop.signal.aborted) return;
      if (error) throw new Error(error.message);
      if (result.canceled) {
        stop.abort();
        // Strip the prefix of grpc-go's error format.
        const reason = result.cancel_reason?.replace(/^rpc error: code = \w+ desc = /, "");
        return this.#setNote(reason || "The member cancelled the watch.");
      }
      if (result.created) this.#setNote(`Watching since ${clock()}.`);
      const events = result.events ?? [];
      const now = Math.floor(Date.now() / 1000);
      [second, seen] = [now, (now === second ? seen : 0) + events.length];
      if (seen > CHANGES_MAX) {
        stop.abort();
        this.#resume.hidden = false;
        return this.#setNote(`Paused: more than ${count(CHANGES_MAX)} changes per second.`);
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
        el("button", { type: "button", class: "link", on: { click: () => this.#onOpen(key) } }, visible(key)),
        what !== "deleted" && el("span", { class: "note" }, ` ${size(decode(kv.value).length)}`));
    });
    this.#list.prepend(...rows.reverse());
    while (this.#list.childElementCount > SHOWN_MAX) this.#list.lastChild.remove();
    this.#onChange(events.map(({ kv }) => kv.key));
  }

  #setNote(text) {
    this.#note.textContent = text;
  }
}
