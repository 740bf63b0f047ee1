import type { ComponentChildren } from "preact";
import { useEffect } from "preact/hooks";

import { datacenter } from "../core/datacenter";
import { focusHeading } from "../core/router";

interface PageProps {
  /** Text of the page heading and the window title. */
  title: string;
  /** Icon shown before the heading. */
  icon?: ComponentChildren;
  /** Link to the parent list page. */
  parent?: { title: string; href: string };
  /** Short details shown below the heading. */
  facts?: ComponentChildren[];
  /** Buttons shown beside the heading. */
  actions?: ComponentChildren;
  children?: ComponentChildren;
}

/** The common layout of all screens. It renders the page's only `h1`. */
export function Page({ title, icon, parent, facts, actions, children }: PageProps) {
  useEffect(() => {
    document.title = `${title} – ${datacenter} – weft`;
  }, [title]);
  const shown = facts?.filter((fact) => fact !== undefined && fact !== false && fact !== null) ?? [];
  return (
    <>
      <div class="page-head">
        {parent && (
          <a class="parent" href={parent.href}>
            {parent.title}
          </a>
        )}
        <div class="title-row">
          <h1 tabIndex={-1} ref={focusHeading}>
            {icon}
            {title}
          </h1>
          {actions && <div class="actions">{actions}</div>}
        </div>
        {shown.length > 0 && (
          <ul class="facts">
            {shown.map((fact, index) => (
              <li key={index}>{fact}</li>
            ))}
          </ul>
        )}
      </div>
      {children}
    </>
  );
}

/** A page section with a heading and a horizontal rule above it. */
export function Section({
  title,
  aside,
  class: name = "",
  children,
}: {
  title: string;
  aside?: ComponentChildren;
  class?: string;
  children?: ComponentChildren;
}) {
  return (
    <section class={`section ${name}`} aria-label={title}>
      <div class="section-head">
        <h2>{title}</h2>
        {aside}
      </div>
      {children}
    </section>
  );
}
