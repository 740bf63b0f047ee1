/** Shows an active URL filter as a button that removes the filter when clicked. */
export function OnlyButton({ value, onRemove }: { value: string; onRemove: () => void }) {
  return (
    <button type="button" class="toggle" aria-label={`Remove the filter ${value}`} onClick={onRemove}>
      {value} ✕
    </button>
  );
}
