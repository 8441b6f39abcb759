// Requests to this member. All of them go to the origin of the page, with the token of the login, which lasts as long
// as the browser's tab.

const TOKEN = "cairn-token";
const USER = "cairn-user";

/** The member refused a request, or did not answer it. */
export class Refused extends Error {
  constructor(status, message) {
    super(message);
    this.status = status;
    /** Whether a login may help. */
    this.login = status === 401 || /user name is empty|invalid auth token/.test(message);
    this.denied = status === 403;
    /** Whether there was no answer at all. */
    this.silent = status === 0;
  }
}

export const user = () => sessionStorage.getItem(USER);

export function logout() {
  sessionStorage.removeItem(TOKEN);
  sessionStorage.removeItem(USER);
}

export async function login(name, password) {
  logout();
  const { token } = await post("/v3/auth/authenticate", { name, password });
  sessionStorage.setItem(TOKEN, token);
  sessionStorage.setItem(USER, name);
}

async function send(path, body, signal) {
  const headers = {};
  const token = sessionStorage.getItem(TOKEN);
  if (token) headers.Authorization = token;
  if (body !== undefined) headers["Content-Type"] = "application/json";
  const method = body === undefined ? "GET" : "POST";
  let response;
  try {
    response = await fetch(path, { method, headers, body: JSON.stringify(body), signal, cache: "no-store" });
  } catch (error) {
    throw new Refused(0, error.name === "TimeoutError" ? "This member does not answer in time." : "This member does not answer.");
  }
  if (response.ok) return response;
  const said = await response.text();
  let message = said.trim();
  try {
    message = JSON.parse(said).message ?? message;
  } catch {
    // It is not JSON but words.
  }
  throw new Refused(response.status, message || `The member answered with status ${response.status}.`);
}

async function json(path, body, seconds) {
  const signal = AbortSignal.timeout(seconds * 1000);
  const response = await send(path, body, signal);
  try {
    return await response.json();
  } catch {
    throw new Refused(0, "The answer of this member ended early.");
  }
}

export const get = (path) => json(path, undefined, 5);
export const post = (path, body) => json(path, body, 30);

/** Documents of a stream, one a line, until `signal` ends it. */
export async function* stream(path, body, signal) {
  const response = await send(path, body, signal);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return;
    const parts = (rest + value).split("\n");
    rest = parts.pop();
    for (const part of parts) if (part) yield JSON.parse(part);
  }
}
