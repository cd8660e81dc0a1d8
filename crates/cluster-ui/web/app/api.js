// The API client: the session, requests and polling.
import { useEffect, useState } from "../vendor/preact.js";
import { param, redraw } from "./router.js";

const TOKEN_KEY = "sheaf.session";
const ROLES = ["viewer", "analyst", "editor", "admin"];

/** @type {Schemas["Session"]} */
export const session = { user: "", mode: "", location: "", roles: {}, namespaces: [] };

export const getToken = () => localStorage.getItem(TOKEN_KEY);

export function setToken(token) {
  localStorage.setItem(TOKEN_KEY, token);
  redraw();
}

export const currentNamespace = () => param("namespace") || session.namespaces[0];

/** Returns why the user cannot act, or nothing. This only disables buttons: the cluster makes the decision. */
export function findDenial(role, namespace) {
  const rank = Math.max(ROLES.indexOf(session.roles[namespace]), ROLES.indexOf(session.roles["*"]));
  return rank < ROLES.indexOf(role)
    ? `This needs the role ${role} in ${namespace === "*" ? "all namespaces" : namespace}. Ask an administrator.`
    : "";
}

export async function request(path, options = {}) {
  const token = getToken();
  const headers = { Authorization: `Bearer ${token}`, "Content-Type": "application/json" };
  const response = await fetch(`/api/v1${path}`, { headers, ...options }).catch(() => {
    throw new Error("The server does not answer. Check that `sheaf ui` or the coordinator is running.");
  });
  const body = await response.json();
  if (response.ok) return body;
  const isSignIn = path === "/session" && "body" in options;
  if (response.status === 401 && !isSignIn && token === getToken()) setToken("");
  throw new Error(body.error, { cause: response.status });
}

export const post = (path, body = {}, options = {}) =>
  request(path, { method: "POST", body: JSON.stringify(body), ...options });

export const refresh = () => dispatchEvent(new Event("refresh"));

/**
 * Calls `load` whenever `key` changes, after an action, and every `seconds` while the tab is visible.
 * @template T
 * @param {(options: object) => Promise<T>} load
 * @returns {{data?: T, error?: string}}
 */
export function usePolling(key, load, seconds = 0) {
  const [state, setState] = useState({});
  useEffect(() => {
    let controller = new AbortController();
    let timer = 0;
    const stop = () => {
      controller.abort();
      clearTimeout(timer);
    };
    const schedule = () => {
      timer = setTimeout(() => (document.hidden ? schedule() : update()), seconds * 1000);
    };
    const update = async () => {
      stop();
      controller = new AbortController();
      const { signal } = controller;
      const outcome = await load({ signal }).then(
        (data) => ({ key, data, error: "", isFinal: false }),
        (error) => ({ key, error: error.message, isFinal: [400, 403, 404].includes(error.cause) }),
      );
      if (signal.aborted) return;
      // A failed refresh keeps the data on screen, unless it belongs to another request.
      setState((old) => ("key" in old && old.key === key ? { ...old, ...outcome } : outcome));
      if (seconds && !outcome.isFinal) schedule();
    };
    update();
    addEventListener("refresh", update);
    return () => {
      stop();
      removeEventListener("refresh", update);
    };
  }, [key, seconds]);
  return state;
}

/**
 * Polls a route. The name of its schema gives the data its type.
 * @template {keyof Schemas} Name
 * @param {Name} _schema
 * @returns {{data?: Schemas[Name], error?: string}}
 */
export const useApi = (_schema, path, seconds = 0) => usePolling(path, (options) => request(path, options), seconds);
