// The editor of queries, which is CodeMirror. It is a file of its own that only the SQL page loads.
// It lives in a shadow root: there its styles need no <style> element, which the content security policy forbids.
import { acceptCompletion, autocompletion, completionKeymap } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { bracketMatching, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { EditorView, keymap, placeholder } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import { type Catalog, completions, DIALECT } from "./completion";

type Options = { text: string; catalog: Catalog; changed: (text: string) => void; submit: () => void };
export type Editor = ReturnType<typeof createEditor>;

const EXAMPLE = "select status, count(*) from orders\nwhere _timestamp > now() - interval 1 hour\ngroup by 1";
const FONT = '12.5px / 1.6 "JetBrains Mono", ui-monospace, monospace';

const COLOURS = HighlightStyle.define([
  { tag: [tags.keyword, tags.typeName], color: "var(--accent)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: tags.special(tags.string), color: "var(--text)" },
  { tag: [tags.number, tags.bool, tags.null], color: "var(--warn)" },
  { tag: tags.comment, color: "var(--muted)" },
]);

const THEME = EditorView.theme({
  "&": { maxHeight: "60vh", borderRadius: "10px 10px 0 0" },
  "&.cm-focused": { outline: "2px solid var(--accent)", outlineOffset: "-2px" },
  ".cm-scroller": { font: FONT, fontVariantLigatures: "none", overflow: "auto" },
  ".cm-content": { minHeight: "164px", padding: "12px 0", caretColor: "var(--text)" },
  ".cm-line": { padding: "0 16px" },
  ".cm-placeholder": { color: "var(--muted)" },
  ".cm-tooltip": { background: "var(--card)", border: "1px solid var(--edge)", borderRadius: "7px", overflow: "hidden" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul": { font: FONT, minWidth: "160px", maxWidth: "min(420px, 85vw)" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li": { padding: "4px 10px" },
  ".cm-tooltip.cm-tooltip-autocomplete > ul > li[aria-selected]": { background: "#5b5bd6", color: "#fff" },
  ".cm-completionDetail": { marginLeft: "12px", fontStyle: "normal", opacity: "0.7" },
});

/** When typing replaces coloured text, Chrome copies the colour into a style attribute, which the policy refuses with an error. */
function typeOverSelection(event: InputEvent, view: EditorView): boolean {
  const selected = (view.root as Partial<Document>).getSelection?.(); // only Chrome's shadow roots have it
  if (event.inputType !== "insertText" || event.data === null || !selected?.anchorNode || !selected.focusNode || selected.isCollapsed) return false;
  const isEditorBehind = view.state.selection.main.empty; // it learns of a selection by a later event
  if (isEditorBehind) {
    const anchor = view.posAtDOM(selected.anchorNode, selected.anchorOffset);
    view.dispatch({ selection: { anchor, head: view.posAtDOM(selected.focusNode, selected.focusOffset) } });
  }
  view.dispatch(view.state.replaceSelection(event.data), { userEvent: "input.type", scrollIntoView: true });
  return true;
}

export function createEditor(host: HTMLElement, { text, catalog, changed, submit }: Options) {
  const root = host.attachShadow({ mode: "open" });
  function run(): boolean {
    submit();
    return true;
  }
  // Enter is always a new line, so that it never replaces the last word of one.
  const completing = [{ key: "Tab", run: acceptCompletion }, ...completionKeymap.filter(({ key }) => key !== "Enter")];
  const keys = [{ key: "Ctrl-Enter", run }, { key: "Meta-Enter", run }, ...completing, ...defaultKeymap, ...historyKeymap];
  const view = new EditorView({
    root,
    parent: root,
    doc: text,
    extensions: [
      DIALECT,
      THEME,
      syntaxHighlighting(COLOURS),
      bracketMatching(),
      history(),
      autocompletion({ override: completions(catalog), icons: false, defaultKeymap: false }),
      keymap.of(keys),
      placeholder(EXAMPLE),
      EditorView.lineWrapping,
      EditorView.domEventHandlers({ beforeinput: typeOverSelection }),
      EditorView.contentAttributes.of({ "aria-label": "Query" }),
      EditorView.updateListener.of((update) => update.docChanged && changed(update.state.doc.toString())),
    ],
  });
  view.dispatch({ selection: { anchor: view.state.doc.length } });

  function replace(whole: string) {
    const insert = view.state.toText(whole);
    view.dispatch({ changes: { from: 0, to: view.state.doc.length, insert }, selection: { anchor: insert.length } });
  }
  return {
    text: () => view.state.doc.toString(),
    replace,
    insert: (part: string) => view.dispatch(view.state.replaceSelection(part)),
    focus: () => view.focus(),
    destroy: () => view.destroy(),
  };
}
