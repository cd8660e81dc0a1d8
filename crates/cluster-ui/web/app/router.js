// Routing. The URL holds the whole state of a view, so that every view can be bookmarked.

export const param = (name) => new URLSearchParams(location.search).get(name) ?? "";

/** Returns a path with the parameters that have a value. */
export function url(path, parameters) {
  const query = String(new URLSearchParams(Object.entries(parameters).filter(([, value]) => value)));
  return query ? `${path}?${query}` : path;
}

export const withParams = (changes) =>
  url(location.pathname, { ...Object.fromEntries(new URLSearchParams(location.search)), ...changes });

export const redraw = () => dispatchEvent(new Event("popstate"));

export function navigate(target) {
  history.pushState(null, "", target);
  redraw();
}

export function setParams(changes) {
  history.replaceState(null, "", withParams(changes));
  redraw();
}

export const modelUrl = (reference, namespace) =>
  url(`/models/${reference.split("@").map(encodeURIComponent).join("/")}`, { namespace });

addEventListener("click", (event) => {
  const link = event.target instanceof Element && event.target.closest("a");
  if (!link || link.target || event.ctrlKey || event.metaKey || event.shiftKey || event.altKey) return;
  event.preventDefault();
  navigate(link.href);
});
