/**
 * Client-side routing.
 *
 * Links are ordinary `<a href={link`services/${name}`}>` elements, and this module intercepts clicks on them.
 * Navigation moves the focus to the new screen's heading, unless the link is inside an element with `data-stay`,
 * such as a tab bar.
 */
import { computed, signal } from "@preact/signals";
import { useEffect } from "preact/hooks";

import { DEFAULT_NAMESPACE } from "./service-name";
import { datacenter } from "./datacenter";
import { ask } from "./questions";
import { parseAddress, url, type PageAddress } from "./paths";
import { settings } from "./settings";

const { contentPath, datacenter: own } = settings;

/** The parsed current URL. */
export const address = signal<PageAddress>(
  typeof window === "undefined"
    ? { datacenter, namespace: DEFAULT_NAMESPACE, path: "overview", query: new URLSearchParams() }
    : parseAddress(contentPath, own, window.location),
);

/** The namespace that lists show, or `*` for all namespaces. */
export const namespace = computed(() => address.value.namespace);

/** Whether the next heading to be rendered should get the focus. */
let wantsHeadingFocus = false;

/**
 * Template tag that builds the URL of a screen in the current datacenter and encodes each interpolated value, as in
 * link`services/${name}?filter=${text}`.
 */
export function link(texts: TemplateStringsArray, ...values: Parameters<typeof url>[1][]): string {
  return linkToPath(url(texts, ...values));
}

/**
 * Returns the URL for an already encoded path. The datacenter `to` and the namespace `within` default to the
 * current ones.
 */
export function linkToPath(path: string, to = datacenter, within = namespace.value): string {
  return `${contentPath}${within === DEFAULT_NAMESPACE ? "" : url`~${within}/`}${encodeURIComponent(to)}/${path}`;
}

interface NavigationOptions {
  /** Replaces the current history entry instead of adding one. */
  replaces?: boolean;
  /** Keeps the current focus instead of moving it to the heading. */
  keepsFocus?: boolean;
}

/**
 * Navigates to a URL. If there are unsaved changes, prompts for confirmation first and returns false if the user
 * cancels.
 */
export async function navigate(href: string, options: NavigationOptions = {}): Promise<boolean> {
  const target = new URL(href, window.location.href);
  if (target.pathname !== window.location.pathname && !(await mayLeave())) return false;
  if (parseAddress(contentPath, own, target).datacenter !== datacenter) {
    window.location.assign(target);
    return true;
  }
  window.history[options.replaces ? "replaceState" : "pushState"](null, "", target);
  show(options.keepsFocus ?? false);
  return true;
}

function show(keepsFocus: boolean): void {
  const previous = address.value;
  const next = parseAddress(contentPath, own, window.location);
  if (next.path !== previous.path && !keepsFocus) {
    wantsHeadingFocus = true;
    window.scrollTo(0, 0);
  }
  address.value = next;
}

/** Focuses the heading if a navigation requested it. Used as the `ref` callback of the page heading. */
export function focusHeading(heading: HTMLElement | null): void {
  if (!wantsHeadingFocus || !heading) return;
  wantsHeadingFocus = false;
  heading.focus({ preventScroll: true });
}

/** Returns the value of a query parameter, and a setter that does not add a history entry. */
export function useParameter(name: string, initial = ""): [string, (value: string) => void] {
  return [address.value.query.get(name) ?? initial, (value) => setParameter(name, value === initial ? "" : value)];
}

/** Sets a query parameter in the current URL. An empty value removes the parameter. */
export function setParameter(name: string, value: string): void {
  const target = new URL(window.location.href);
  if (value === "") target.searchParams.delete(name);
  else target.searchParams.set(name, value);
  window.history.replaceState(null, "", target);
  address.value = { ...address.value, query: target.searchParams };
}

/** One entry for each editor that has unsaved changes. */
const unsaved = new Set<symbol>();

/** Requires a confirmation before the user leaves a screen with unsaved text. */
export function useUnsavedText(isUnsaved: boolean): void {
  useEffect(() => {
    if (!isUnsaved) return;
    const editor = Symbol();
    unsaved.add(editor);
    return () => void unsaved.delete(editor);
  }, [isUnsaved]);
}

async function mayLeave(): Promise<boolean> {
  if (unsaved.size === 0) return true;
  const leaves = await ask({
    title: "Leave without saving?",
    text: "Your changes are not saved yet.",
    yes: "Leave",
    no: "Stay",
    isDangerous: true,
  });
  if (leaves) unsaved.clear();
  return leaves;
}

/** Starts handling link clicks and the browser's back and forward buttons. */
export function startRouter(): void {
  const here = new URL(window.location.href);
  const first = address.value;
  // Remove a token from the URL without using it, because URLs end up in browser history and logs.
  const hadToken = here.searchParams.has("token");
  here.searchParams.delete("token");
  first.query.delete("token");
  if (first.path === "" || here.hash.startsWith("#/")) {
    const path = first.path === "" ? "overview" : first.path;
    const query = first.query.toString();
    window.history.replaceState(
      null,
      "",
      `${linkToPath(path, first.datacenter, first.namespace)}${query && `?${query}`}`,
    );
  } else if (hadToken) {
    window.history.replaceState(null, "", here);
  }
  address.value = parseAddress(contentPath, own, window.location);

  document.addEventListener("click", onClick);
  let shown = window.location.href;
  window.addEventListener("popstate", () => {
    const wanted = window.location.href;
    if (unsaved.size > 0) {
      window.history.pushState(null, "", shown);
      void navigate(wanted);
      return;
    }
    show(false);
  });
  address.subscribe(() => (shown = window.location.href));
  window.addEventListener("beforeunload", (event) => {
    if (unsaved.size > 0) event.preventDefault();
  });
}

function onClick(event: MouseEvent): void {
  const anchor = event.target instanceof Element ? event.target.closest("a") : null;
  const isOrdinary = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
  if (!anchor || !isOrdinary || event.defaultPrevented || anchor.hasAttribute("download")) return;
  // Read the attribute, because the `href` property of an SVG link is an `SVGAnimatedString`.
  const href = anchor.getAttribute("href") ?? "";
  const target = new URL(href, window.location.href);
  if (anchor.getAttribute("target") || href.startsWith("#") || target.origin !== window.location.origin) return;
  if (!target.pathname.startsWith(contentPath)) return;
  event.preventDefault();
  void navigate(target.href, { keepsFocus: anchor.closest("[data-stay]") !== null });
}
