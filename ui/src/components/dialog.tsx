import type { ComponentChildren } from "preact";
import { useId, useLayoutEffect, useRef } from "preact/hooks";

interface DialogProps {
  title: string;
  /** Called when the user presses Escape, clicks the close button, or clicks outside the dialog. */
  onClose: () => void;
  /** Shows the dialog as a panel on the right, so that the page stays readable. */
  isPanel?: boolean;
  children?: ComponentChildren;
}

/**
 * A modal dialog that traps the focus and restores it on close. The control with `autofocus`, or else the first
 * control, gets the initial focus.
 */
export function Dialog({ title, onClose, isPanel, children }: DialogProps) {
  const dialog = useRef<HTMLDialogElement>(null);
  const id = useId();
  useLayoutEffect(() => {
    const element = dialog.current;
    element?.showModal();
    // Calling `close` makes the browser restore the previous focus.
    return () => element?.close();
  }, []);
  return (
    <dialog
      ref={dialog}
      class={isPanel ? "panel" : ""}
      aria-labelledby={id}
      onCancel={(event) => {
        event.preventDefault();
        onClose();
      }}
      onMouseDown={(event) => event.target === dialog.current && onClose()}
    >
      <div class="dialog-body">
        <h2 id={id}>{title}</h2>
        {children}
        <button type="button" class="plain close" onClick={onClose} aria-label="Close">
          ✕
        </button>
      </div>
    </dialog>
  );
}
