/** Small pictures. Each comes with words: colour and shape alone say nothing to many readers. */

const PATHS = {
  /** Some requests fail: a thread with a knot. */
  fails: <><path d="M0 8H22" /><rect class="fill" x="8" y="2" width="6" height="12" rx="1.5" /></>,
  /** Refused: a cut thread. */
  refused: <path d="M0 8H9M9 2V14M17 8H22" />,
  warning: <path d="M11 1.5L18.5 14.5H3.5ZM11 6V10M11 11.6V12.8" />,
  /** All is well. */
  thread: <path d="M0 8H22" />,
  unknown: <path d="M0 8H3M7 8H10M14 8H17M21 8H22" />,
  /** Nothing is known. */
  question: <path d="M7.5 5A3.5 3.5 0 1 1 12.6 8.1C11.5 8.7 11 9.3 11 10.5M11 14V14.4" />,
} as const;

export type IconKind = keyof typeof PATHS;

const SEVERITIES: Record<IconKind, string> = { fails: "bad", refused: "bad", warning: "odd", thread: "", unknown: "quiet", question: "odd" };

export function Icon({ kind }: { kind: IconKind }) {
  return (
    <svg class={`icon ${SEVERITIES[kind]}`} viewBox="0 0 22 16" aria-hidden="true">
      {PATHS[kind]}
    </svg>
  );
}
