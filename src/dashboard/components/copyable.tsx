// An ID that is copied in full on click, even if it is clipped.
import { useSignal } from "@preact/signals";
import { Button } from "./button.js";

const COPIED_NOTICE_MS = 1_200;

export function Copyable({ text }: { readonly text: string }) {
  const copiedText = useSignal<string | null>(null);
  const copy = async (event: MouseEvent): Promise<void> => {
    event.stopPropagation();
    // Over plain HTTP, browsers offer the clipboard only on localhost. Elsewhere, select the text for manual
    // copying.
    if (isSecureContext) await navigator.clipboard.writeText(text);
    else getSelection()?.selectAllChildren(event.currentTarget as HTMLElement);
    copiedText.value = isSecureContext ? text : null;
    setTimeout(() => (copiedText.value = null), COPIED_NOTICE_MS);
  };
  return (
    <Button class="copyable" title={`Copy ${text}`} onClick={(event) => void copy(event)}>
      {copiedText.value === text ? "copied" : text}
    </Button>
  );
}
