// The application shell: sign-in, navigation and the color theme.
import { html, render, useEffect } from "../vendor/preact.js";
import { getToken, post, request, session, setToken, useApi } from "./api.js";
import { empty, loaded, navigation, notice, spacer } from "./components.js";
import { ClusterPage } from "./pages/cluster.js";
import { ComparePage } from "./pages/compare.js";
import { JobPage } from "./pages/job.js";
import { JobsPage } from "./pages/jobs.js";
import { ModelPage, ModelsPage, VersionPage } from "./pages/models.js";
import { QueryPage } from "./pages/queries.js";
import { SqlPage } from "./pages/sql.js";

/** The pages of each section, by the number of further path segments. */
const SECTIONS = {
  Jobs: [JobsPage, JobPage],
  Compare: [ComparePage],
  Models: [ModelsPage, ModelPage, VersionPage],
  Cluster: [ClusterPage, QueryPage],
  SQL: [SqlPage],
};
const THEME_KEY = "sheaf.theme";
const prefersDark = matchMedia("(prefers-color-scheme: dark)");
let sessionError = "";

function showSessionError(error) {
  sessionError = error.message;
  draw();
}

function signIn(secret) {
  sessionError = "";
  return post("/session", { secret }).then(({ token }) => setToken(token), showSessionError);
}

const signOut = () =>
  request("/session", { method: "DELETE" })
    .catch(showSessionError)
    .then(() => setToken(""));

function SignIn({ error }) {
  const submit = (event) => {
    event.preventDefault();
    signIn(new FormData(event.target).get("token"));
  };
  return html`<main><form class="panel sign-in" onSubmit=${submit}>
    <h1>Sign in to Sheaf</h1>
    <p>Open the latest link that <code>sheaf ui</code> printed, or enter a token from <code>sheaf tokens create</code>.</p>
    <label class="field">API token<input name="token" type="password" required /></label>
    ${notice(error)}<button class="primary">Sign in</button>
  </form></main>`;
}

function Shell() {
  const state = useApi("Session", "/session", 60);
  Object.assign(session, state.data);
  const [first = "jobs", ...segments] = location.pathname.split("/").filter(Boolean);
  const section = Object.keys(SECTIONS).find((name) => name.toLowerCase() === first);
  const Page = section && SECTIONS[section][segments.length];
  useEffect(() => {
    document.title = [...segments, section ?? "Not found", "Sheaf"].join(" · ");
    document.querySelector("main")?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [location.pathname]);
  const otherTheme = document.documentElement.dataset.theme === "dark" ? "Light" : "Dark";
  const switchTheme = () => {
    localStorage.setItem(THEME_KEY, otherTheme.toLowerCase());
    draw();
  };
  const links = Object.keys(SECTIONS).map((name) => [name, `/${name.toLowerCase()}`, name === section]);
  const view = () =>
    Page
      ? html`<${Page} key=${location.pathname} segments=${segments} />`
      : empty("There is no such page. Choose a section above.");
  return html`<header class="row">
      <a class="row brand" href="/"><img src="/assets/icon.svg" alt="" width="26" height="26" />Sheaf</a>
      ${navigation("Main", links)}${spacer()}
      <small class="location">${session.location}</small><b>${session.user}</b>
      <button onClick=${switchTheme} aria-label="${otherTheme} theme">${otherTheme}</button>
      <button onClick=${signOut}>Sign out</button>
    </header>
    <main class="stack" tabindex="-1">${loaded(state, view)}</main>`;
}

function draw() {
  const secret = new URLSearchParams(location.hash.slice(1)).get("secret");
  if (secret) {
    history.replaceState(null, "", location.pathname + location.search);
    signIn(secret);
    return;
  }
  document.documentElement.dataset.theme = localStorage.getItem(THEME_KEY) ?? (prefersDark.matches ? "dark" : "light");
  render(
    getToken() ? html`<${Shell} key=${getToken()} />` : html`<${SignIn} error=${sessionError} />`,
    document.getElementById("app") ?? document.body,
  );
}

addEventListener("popstate", draw);
addEventListener("storage", draw);
prefersDark.addEventListener("change", draw);
draw();
