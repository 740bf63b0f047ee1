/**
 * SVG shapes of the icons. Always show an icon together with text, because many users cannot rely on colour and
 * shape alone.
 */

const PATHS = {
  fails: (
    <>
      <circle class="fill" cx="11" cy="8" r="6.5" />
      <path class="inverse" d="M8.5 5.5L13.5 10.5M13.5 5.5L8.5 10.5" />
    </>
  ),
  /** A broken line, for a refused call. */
  refused: <path d="M0 8H9M9 2V14M17 8H22" />,
  warning: <path d="M11 1.5L18.5 14.5H3.5ZM11 6V10M11 11.6V12.8" />,
  healthy: (
    <>
      <circle cx="11" cy="8" r="6.7" />
      <path d="M8 8.2L10.2 10.4L14 5.9" />
    </>
  ),
  /** A no-entry sign, for a call that an explicit deny intention refuses. */
  denied: (
    <>
      <circle cx="11" cy="8" r="6.5" />
      <path d="M8 8H14" />
    </>
  ),
  unknown: <path d="M0 8H3M7 8H10M14 8H17M21 8H22" />,
  /** A question mark, for a state that could not be determined. */
  question: <path d="M7.5 5A3.5 3.5 0 1 1 12.6 8.1C11.5 8.7 11 9.3 11 10.5M11 14V14.4" />,
} as const;

export type IconKind = keyof typeof PATHS;

const SEVERITIES: Record<IconKind, string> = {
  fails: "bad",
  refused: "bad",
  warning: "odd",
  healthy: "good",
  denied: "quiet",
  unknown: "quiet",
  question: "odd",
};

export function Icon({ kind }: { kind: IconKind }) {
  return (
    <svg class={`icon ${SEVERITIES[kind]}`} viewBox="0 0 22 16" aria-hidden="true">
      {PATHS[kind]}
    </svg>
  );
}
