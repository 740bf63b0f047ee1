import { useId, useRef, useState } from "preact/hooks";

import { slashed, url } from "../core/paths";
import { useResource } from "../core/resource";
import { link, linkToPath, navigate } from "../core/router";
import { useShortcut } from "../core/shortcuts";
import { navigation } from "../screens";

interface SearchResult {
  kind: string;
  name: string;
  href: string;
}

const RESULTS_MAX = 12;

/**
 * A combobox that searches services, nodes, keys and screens. Arrow keys select a result, Enter opens it, and
 * Escape closes the list.
 */
export function SearchBox() {
  const id = useId();
  const input = useRef<HTMLInputElement>(null);
  const [text, setText] = useState("");
  const [isOpen, setOpen] = useState(false);
  const [chosen, setChosen] = useState(0);
  const results = useResults(text.trim(), isOpen);
  useShortcut("/", "Find a service, node or key", () => input.current?.focus());

  const close = () => {
    setText("");
    setOpen(false);
    input.current?.blur();
  };
  const open = (result: SearchResult | undefined) => {
    if (!result) return;
    close();
    void navigate(result.href);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) setChosen((chosen + step + results.length) % (results.length || 1));
    else if (event.key === "Enter") open(results[chosen]);
    else if (event.key === "Escape") close();
    else return;
    event.preventDefault();
  };
  const isListed = isOpen && text.trim() !== "";
  return (
    <div class="find" role="search">
      <input
        ref={input}
        type="search"
        role="combobox"
        list={undefined}
        aria-label="Find a service, node or key"
        aria-expanded={isListed}
        aria-controls={`${id}-results`}
        aria-activedescendant={isListed && results.length > 0 ? `${id}-${chosen}` : undefined}
        aria-autocomplete="list"
        autocomplete="off"
        spellcheck={false}
        placeholder="Find a service, node or key"
        value={text}
        onFocus={() => setOpen(true)}
        onBlur={() => setOpen(false)}
        onInput={(event) => {
          setText(event.currentTarget.value);
          setChosen(0);
        }}
        onKeyDown={onKeyDown}
      />
      <kbd aria-hidden="true">/</kbd>
      <ul id={`${id}-results`} role="listbox" aria-label="Found" hidden={!isListed}>
        {results.map((result, index) => (
          <li
            key={`${result.kind} ${result.name}`}
            id={`${id}-${index}`}
            role="option"
            aria-selected={index === chosen}
            // Handle `mousedown` instead of `click`, because the list closes as soon as the field loses the
            // focus.
            onMouseDown={(event) => {
              event.preventDefault();
              open(result);
            }}
          >
            {result.name} <span class="soft">{result.kind}</span>
          </li>
        ))}
        {results.length === 0 && (
          <li role="option" aria-disabled="true" aria-selected={false} class="soft">
            No matches
          </li>
        )}
      </ul>
    </div>
  );
}

/** Maximum number of keys among the results. */
const KEYS_MAX = 4;

function useResults(text: string, isOpen: boolean): SearchResult[] {
  const services = useResource<Record<string, unknown>>(isOpen ? "/v1/catalog/services" : undefined, ["services"]);
  const nodes = useResource<{ Node: string }[]>(isOpen ? "/v1/catalog/nodes" : undefined, ["nodes"]);
  const keys = useResource<string[]>(
    isOpen && text.length > 1 ? url`/v1/kv/${slashed(text)}?keys&separator=/&per_page=${KEYS_MAX}` : undefined,
  );
  if (text === "") return [];
  const found = [
    ...Object.keys(services.data ?? {}).map((name) => ({ kind: "service", name, href: link`services/${name}` })),
    ...(nodes.data ?? []).map(({ Node }) => ({ kind: "node", name: Node, href: link`nodes/${Node}` })),
    ...navigation.flat().map(({ title, path }) => ({ kind: "screen", name: title, href: linkToPath(path) })),
  ];
  const wanted = text.toLowerCase();
  // Rank names by the position of the match, so that prefix matches come first.
  const rank = ({ name }: SearchResult) => name.toLowerCase().indexOf(wanted);
  const byName = found
    .filter((result) => rank(result) >= 0)
    .sort((a, b) => rank(a) - rank(b) || a.name.length - b.name.length);
  const ofKeys = (keys.data ?? [])
    .slice(0, KEYS_MAX)
    .map((name) => ({ kind: "key", name, href: link`kv/${slashed(name)}` }));
  return [...byName.slice(0, RESULTS_MAX - ofKeys.length), ...ofKeys];
}
