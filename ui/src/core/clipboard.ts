/**
 * Copies text to the clipboard. Returns false if the browser refuses.
 *
 * `navigator.clipboard` is only available over HTTPS or on localhost. The fallback selects the text in a temporary
 * text area and copies it from there. The text area is inserted next to `control`, because text outside an open
 * modal dialog cannot be selected.
 */
export async function copyText(text: string, control: HTMLElement): Promise<boolean> {
  if (window.isSecureContext) {
    const isCopied = await navigator.clipboard.writeText(text).then(
      () => true,
      () => false,
    );
    if (isCopied) return true;
  }
  const field = document.createElement("textarea");
  field.value = text;
  field.readOnly = true;
  Object.assign(field.style, { position: "fixed", opacity: "0" });
  control.after(field);
  field.select();
  // eslint-disable-next-line @typescript-eslint/no-deprecated -- there is no other way without HTTPS
  const isCopied = document.execCommand("copy");
  field.remove();
  control.focus();
  return isCopied;
}
