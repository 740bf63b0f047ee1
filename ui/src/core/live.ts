/**
 * Change notifications, delivered over one event stream per browser tab.
 *
 * An event contains only the topic that changed, and the subscribed components then reload their data. While the
 * stream is down, each reconnection attempt treats all topics as changed, so that the page recovers automatically.
 * A hidden tab closes its stream.
 */
import { signal } from "@preact/signals";

import { requestHeaders } from "./api";
import { inDatacenter } from "./datacenter";
import { EventParser } from "./event-stream";
import { url } from "./paths";
import { token } from "./session";

export type LiveTopic =
  | ("nodes" | "services" | "checks" | "kv" | "sessions" | "config" | "acl" | "leader")
  /** Agents report every 5 seconds while a client is subscribed to any of these topics. */
  | ("traffic" | "proxies" | "refusals" | "diagnostics");

/**
 * State of the event stream. It is `polling` if the token may not open a stream, `lost` while reconnecting, and
 * `paused` while the tab is hidden.
 */
export const connectionState = signal<"connecting" | "live" | "polling" | "lost" | "paused">("connecting");
/** Time at which data last arrived, in Unix milliseconds. */
export const lastDataAt = signal(0);

const RETRY_MILLIS_MAX = 15_000;
/** Idle timeout of the stream. The server sends a keep-alive comment every 15 seconds. */
const SILENCE_MILLIS_MAX = 40_000;
/** Debounce delay, so that consecutive subscriptions result in a single new stream. */
const SETTLE_MILLIS = 50;

/** This topic requires an additional permission. If the token lacks it, the agent rejects the whole stream. */
const GUARDED_TOPIC = "acl";
let mayFollowGuarded = true;

const listeners = new Map<LiveTopic, Set<() => void>>();
let stream: { topics: string; controller: AbortController } | undefined;
let settling: ReturnType<typeof setTimeout> | undefined;
/** Number of open streams. It is briefly 2 while a new stream replaces the old one. */
let openStreams = 0;

/** Calls `onChange` whenever one of the topics changes. Returns a function that unsubscribes. */
export function subscribe(topics: readonly LiveTopic[], onChange: () => void): () => void {
  for (const topic of topics) {
    const set = listeners.get(topic) ?? new Set();
    listeners.set(topic, set.add(onChange));
  }
  settle();
  return () => {
    for (const topic of topics) {
      const set = listeners.get(topic);
      set?.delete(onChange);
      if (set?.size === 0) listeners.delete(topic);
    }
    settle();
  };
}

/** Pauses the stream while the tab is hidden, and restarts it when the token changes. */
export function startLiveData(): void {
  document.addEventListener("visibilitychange", () => {
    if (document.hidden) stop("paused");
    else {
      notifyAll();
      settle();
    }
  });
  token.subscribe(() => {
    mayFollowGuarded = true;
    stop("connecting");
    settle();
  });
}

function stop(state: typeof connectionState.value): void {
  stream?.controller.abort();
  stream = undefined;
  connectionState.value = state;
}

/** Notifies all subscribers, so that they reload their data. */
export function notifyAll(): void {
  for (const onChange of new Set([...listeners.values()].flatMap((set) => [...set]))) onChange();
}

/** Opens a new stream after a short delay if the set of subscribed topics has changed. */
function settle(): void {
  clearTimeout(settling);
  settling = setTimeout(() => {
    const topics = [...listeners.keys()].filter((topic) => topic !== GUARDED_TOPIC || mayFollowGuarded);
    const wanted = topics
      .sort()
      .map((topic) => url`topic=${topic}`)
      .join("&");
    if (wanted === "") stop("connecting");
    if (document.hidden || wanted === "" || wanted === stream?.topics) return;
    const previous = stream?.controller;
    const controller = new AbortController();
    stream = { topics: wanted, controller };
    // Close the previous stream only after the new one is open, so that no change is missed.
    void follow(wanted, controller.signal, () => previous?.abort());
  }, SETTLE_MILLIS);
}

/** Reads the stream until `signal` is aborted, and reconnects after errors. */
async function follow(topics: string, signal: AbortSignal, onOpen: () => void): Promise<void> {
  const isOver = () => signal.aborted;
  for (let failures = 0; !isOver(); failures++) {
    let opened = 0;
    try {
      await readStream(topics, signal, () => {
        // If no other stream was open, changes since the last read may have been missed.
        const hasMissedChanges = openStreams === 0;
        opened = 1;
        openStreams += 1;
        onOpen();
        if (hasMissedChanges) notifyAll();
        failures = 0;
        connectionState.value = "live";
      });
      if (!isOver()) connectionState.value = "lost";
    } catch (error) {
      onOpen();
      if (!isOver()) connectionState.value = error instanceof StreamDeniedError ? "polling" : "lost";
    } finally {
      openStreams -= opened;
    }
    if (isOver()) return;
    if (connectionState.value === "polling" && mayFollowGuarded && topics.includes(url`topic=${GUARDED_TOPIC}`)) {
      mayFollowGuarded = false;
      settle();
      return;
    }
    const pause = Math.min(RETRY_MILLIS_MAX, 1_000 * 2 ** failures) * (0.75 + Math.random() / 2);
    await new Promise((resolve) => setTimeout(resolve, pause));
    if (!isOver()) notifyAll();
  }
}

class StreamDeniedError extends Error {}

async function readStream(topics: string, signal: AbortSignal, onOpen: () => void): Promise<void> {
  const silence = new AbortController();
  let watchdog = setTimeout(() => silence.abort(), SILENCE_MILLIS_MAX);
  try {
    const ends = AbortSignal.any([signal, silence.signal]);
    const response = await fetch(inDatacenter(`/v1/internal/ui/events?${topics}`), {
      headers: requestHeaders(),
      signal: ends,
      cache: "no-store",
    });
    if (response.status === 401 || response.status === 403) throw new StreamDeniedError();
    if (!response.ok || !response.body) throw new Error(`status ${response.status}`);
    onOpen();
    const parser = new EventParser();
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (;;) {
      const { done, value } = await reader.read();
      if (done) return;
      clearTimeout(watchdog);
      watchdog = setTimeout(() => silence.abort(), SILENCE_MILLIS_MAX);
      for (const event of parser.push(value)) if (event.name === "change") onChange(event.data);
    }
  } finally {
    clearTimeout(watchdog);
  }
}

function onChange(data: string): void {
  const { Topic } = JSON.parse(data) as { Topic: LiveTopic };
  for (const listener of [...(listeners.get(Topic) ?? [])]) listener();
}
