// A SQL editor: a transparent text area over a highlighted copy of its text, so that editing stays the browser's own.
import { html, useState } from "../vendor/preact.js";

const KEYWORDS = new Set(
  `all and as asc asof between by case cast cross desc distinct else end except exists explain false filter from full
  group having ilike in inner intersect interval is join lateral left like limit not null offset on or order outer over
  partition pivot qualify recursive right select tablesample then true union unpivot using values view when where window
  with`.split(/\s+/),
);
const TOKENS = /(--.*|\/\*[\s\S]*?(?:\*\/|$)|'[^']*'?|"[^"]*"?|`[^`]*`?|\d[\w.]*|\w+)/;

function highlight(token) {
  const tone =
    (/^(--|\/\*)/.test(token) && "quiet") ||
    (token.startsWith("'") && "good") ||
    (/^\d/.test(token) && "warn") ||
    (KEYWORDS.has(token.toLowerCase()) && "accent");
  return tone ? html`<span class=${tone}>${token}</span>` : token;
}

export function SqlEditor({ initial, ...attributes }) {
  const [text, setText] = useState(initial);
  const numbers = text.split("\n").map((_, index) => index + 1);
  return html`<div class="editor">
    <pre class="quiet number" aria-hidden="true">${numbers.join("\n")}</pre>
    <pre aria-hidden="true">${text.split(TOKENS).map(highlight)}</pre>
    <textarea ...${attributes} wrap="off" spellcheck=${false} value=${text} onInput=${(event) => setText(event.target.value)} />
  </div>`;
}
