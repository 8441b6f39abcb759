// The tree of keys, whose levels load when they are expanded. The member computes the count and size of each branch, and
// returns at most 200 entries per request, however many keys exist.
//
// A scope is either `{ prefix, delimiter }`, or the range `{ key, range_end }`, which is listed without branches and sizes.
// All of these are in base64.

import { post } from "./api.js";
import { alert, button, el, plural, size } from "./dom.js";
import { decode, encode, rangeEnd, visible } from "./value.js";

const RANGE_ROWS_MAX = 200;

/** The range of a scope's keys. The API rejects an empty key, so all keys start at the zero byte. */
export function rangeOf(scope) {
  return scope.range_end ? scope : { key: scope.prefix || encode(Uint8Array.of(0)), range_end: encode(rangeEnd(decode(scope.prefix))) };
}

async function fetchPage(scope, from) {
  if (!scope.range_end) return post("/ui/api/groups", { ...scope, from });
  const { header, kvs = [] } = await post("/v3/kv/range", { ...scope, key: from || scope.key, limit: RANGE_ROWS_MAX + 1, keys_only: true, serializable: true });
  const groups = kvs.slice(0, RANGE_ROWS_MAX).map(({ key, mod_revision }) => ({ name: key, modified: mod_revision, keys: 1, complete: true }));
  return { groups, next: kvs[RANGE_ROWS_MAX]?.key, revision: Number(header.revision) };
}

export class Tree {
  #scope;
  #pages;
  #onChange;
  #onOpen;

  /** `pages` has the number of shown pages by prefix, and 0 for a collapsed branch. The tree changes it, and calls `onChange`. */
  constructor(scope, pages, onChange, onOpen) {
    this.#scope = scope;
    this.#pages = pages;
    this.#onChange = onChange;
    this.#onOpen = onOpen;
  }

  /** Returns the summary and the list with all expanded levels, and the revision of the oldest part. */
  async load() {
    const list = el("ul");
    const { groups, next, revision } = await this.#fill(list, this.#scope);
    const sum = (field) => groups.reduce((total, group) => total + group[field], 0);
    const isWhole = !next && groups.every((group) => group.complete);
    const bytes = this.#scope.range_end ? "" : `, ${size(sum("bytes"))}`;
    const summary = groups.length ? `${isWhole ? "" : "More than "}${plural(sum("keys"), "key")}${bytes}` : "There are no keys here.";
    return { parts: [el("p", { class: "note", role: "status" }, summary), list], revision };
  }

  /** Appends a level's pages from the one with the given number, followed by a button for the next page if there is one. */
  async #fill(list, scope, from = "", number = 1) {
    const page = await fetchPage(scope, from);
    const isOnly = !from && !page.next && page.groups.length === 1;
    const rows = await Promise.all(page.groups.map((group) => this.#row(scope, group, isOnly)));
    list.append(...rows);
    const id = scope.prefix ?? "";
    const rest = () => this.#fill(list, scope, page.next, number + 1);
    if (page.next && number < this.#pages[id]) {
      await rest();
    } else if (page.next) {
      const showMore = async () => {
        try {
          const { rows } = await rest();
          this.#setPages(id, number + 1);
          more.remove();
          rows[0]?.firstChild.focus();
        } catch (error) {
          more.append(alert(error.message));
        }
      };
      const more = el("li", {}, button("Show more", showMore));
      list.append(more);
    }
    return { ...page, rows };
  }

  async #row(scope, group, isOnly) {
    const name = decode(group.name);
    // A key that equals the prefix has no rest to show.
    const label = el("span", { class: "name" }, visible(group.name === scope.prefix ? name : name.subarray(decode(scope.prefix).length)));
    const more = group.complete ? "" : "> ";
    const bytes = "bytes" in group && el("span", { class: "size" }, more + size(group.bytes));
    if (group.modified !== null) {
      return el("li", {}, el("button", { type: "button", class: "row leaf", "data-key": group.name, on: { click: () => this.#onOpen(name) } }, label, bytes));
    }
    const toggle = async () => {
      const expands = branch.getAttribute("aria-expanded") === "false";
      this.#setPages(group.name, Number(expands));
      await show(expands);
    };
    const branch = button([label, el("span", { class: "count" }, more + plural(group.keys, "key")), bytes], toggle, "row branch");
    const row = el("li", {}, branch);
    const show = async (expands) => {
      branch.setAttribute("aria-expanded", expands);
      branch.nextElementSibling?.remove();
      if (!expands) return;
      const list = row.appendChild(el("ul"));
      await this.#fill(list, { ...scope, prefix: group.name }).catch((error) => list.append(el("li", {}, alert(error.message))));
    };
    // A level's only branch expands by itself.
    await show(Boolean(this.#pages[group.name] ?? isOnly));
    return row;
  }

  #setPages(prefix, count) {
    this.#pages[prefix] = count;
    this.#onChange();
  }
}
