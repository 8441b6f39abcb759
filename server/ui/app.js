// Starts the application, shows the page that the URL selects, and prompts for a login if the member requires one.
// A hidden page or browser tab sends no requests.

import { RETRY, get, login, logout, user } from "./api.js";
import { el } from "./dom.js";
import { KeysPage } from "./keys.js";
import { StatusPage } from "./status.js";
import { TopPage } from "./top.js";

const main = document.getElementById("main");
const session = document.getElementById("session");
const TITLES = { status: "Status", top: "Top", keys: "Keys" };

/** The pages by name; null until the member has accepted our credentials. */
let pages = null;

function current() {
  return Object.keys(TITLES).find((name) => location.hash === `#${name}`) ?? "status";
}

function show() {
  const name = current();
  for (const link of document.querySelectorAll("nav a")) {
    if (link.hash === `#${name}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.title = `${TITLES[name]} – Cairn`;
  if (!pages) return;
  for (const [known, { root, page }] of Object.entries(pages)) {
    const seen = known === name;
    root.hidden = !seen;
    if (seen && !document.hidden) page.start();
    else page.stop();
  }
}

function part(make) {
  const root = el("div", {});
  return { root, page: make(root) };
}

async function start() {
  let writable, shadow;
  try {
    ({ writable, shadow } = await get("/ui/api/status"));
  } catch (error) {
    if (error.login || pages) return;
    main.replaceChildren(el("div", { class: "verdict alarm", role: "alert" }, el("strong", {}, error.message), " Retrying automatically."));
    setTimeout(start, RETRY);
    return;
  }
  // Another call may have finished first.
  if (pages) return;
  // A shadow serves no keys.
  document.querySelector("nav").hidden = Boolean(shadow);
  if (shadow) location.hash = "#status";
  pages = {
    status: part((root) => new StatusPage(root)),
    top: part((root) => new TopPage(root)),
    keys: part((root) => new KeysPage(root, writable)),
  };
  main.replaceChildren(...Object.values(pages).map(({ root }) => root));
  const leave = () => {
    discard();
    start();
  };
  session.replaceChildren(...(user() ? [el("span", {}, user()), el("button", { type: "button", on: { click: leave } }, "Log out")] : []));
  show();
}

/** Ends the login, and discards the displayed data, which the next user may not be allowed to see. */
function discard() {
  for (const { page } of Object.values(pages ?? {})) page.stop();
  pages = null;
  logout();
  session.replaceChildren();
  main.replaceChildren();
}

function showLogin() {
  if (main.querySelector("form.login")) return;
  const reason = user() ? "The login has expired." : "";
  discard();
  const name = el("input", { id: "user", autocomplete: "username", autocapitalize: "off", spellcheck: "false", required: true });
  const password = el("input", { id: "password", type: "password", autocomplete: "current-password" });
  const message = el("p", { role: "alert", class: "error" }, reason);
  const enter = el("button", { type: "submit", class: "primary" }, "Log in");
  const submit = async (event) => {
    event.preventDefault();
    if (enter.disabled) return;
    enter.disabled = true;
    try {
      await login(name.value, password.value);
    } catch (error) {
      message.textContent = error.message;
      enter.disabled = false;
      return;
    }
    await start();
    main.focus();
  };
  main.replaceChildren(el("form", { class: "login", on: { submit } },
    el("h1", {}, "Log in"),
    el("label", { for: "user" }, "User"), name,
    el("label", { for: "password" }, "Password"), password,
    enter, message));
  name.focus();
}

document.querySelector(".skip").addEventListener("click", (event) => {
  event.preventDefault();
  main.focus();
});
addEventListener("login-required", showLogin);
addEventListener("hashchange", () => {
  // A certificate gives access to the status, but not to the keys.
  if (main.querySelector("form.login")) start();
  show();
  main.focus();
});
document.addEventListener("visibilitychange", show);
show();
start();
