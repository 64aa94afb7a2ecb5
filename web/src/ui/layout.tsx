// The building blocks of a view.
import type { ComponentChildren as Children } from "preact";
import { useEffect } from "preact/hooks";
import { link } from "../router";

export type Tone = "good" | "warn" | "bad" | "accent" | "plain";
type PageProps = { title: string; about?: Children; parent?: string; actions?: Children; deletions?: Children; children: Children };

/** The buttons in `deletions` stand at the end, so that none is the page's first button, whatever the user's rights hide. */
export function Page({ title, about, parent, actions, deletions, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} · Chronik`;
    scrollTo(0, 0);
  }, [title]);
  return (
    <>
      <header class="heading">
        <div>
          {parent && <a href={link(parent.toLowerCase())}>‹ {parent}</a>}
          <h1>{title}</h1>
          {about && <p class="muted">{about}</p>}
        </div>
        <div class="row">{actions}</div>
      </header>
      {children}
      <div class="row end deletions">{deletions}</div>
    </>
  );
}

export function Card({ title, actions, children }: { title?: string; actions?: Children; children: Children }) {
  return (
    <section class="card" aria-label={title}>
      {title && (
        <header>
          <h2>{title}</h2>
          <div class="row">{actions}</div>
        </header>
      )}
      {children}
    </section>
  );
}

export function Stats({ values }: { values: Record<string, Children> }) {
  return (
    <dl class="card stats">
      {Object.entries(values).map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** `children`: links to other views. */
export function Tabs({ base, current, titles, children }: { base: string[]; current: string; titles: string[]; children?: Children }) {
  return (
    <nav class="tabs" aria-label="Tabs">
      {titles.map((title) => (
        <a key={title} href={link(...base, title.toLowerCase())} aria-current={title.toLowerCase() === current ? "page" : undefined}>
          {title}
        </a>
      ))}
      {children}
    </nav>
  );
}

export function Badge({ tone = "plain", children }: { tone?: Tone; children: Children }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

/** A bar that is filled to `share`, between 0 and 1. The children say the same in words. */
export function Meter({ share, children }: { share: number; children?: Children }) {
  return (
    <span class="meter">
      <progress value={Number.isFinite(share) ? share : 0} aria-hidden="true" />
      {children}
    </span>
  );
}
