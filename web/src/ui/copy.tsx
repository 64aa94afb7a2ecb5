import { Check, Copy } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";

/** A text with a button that copies it. `what` names it for screen readers. */
export function Copyable({ text, what }: { text: string; what: string }) {
  const code = useRef<HTMLElement>(null);
  const [copied, setCopied] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setCopied(false), 2000);
    return () => clearTimeout(timer);
  }, [copied]);
  function copy() {
    // navigator.clipboard is missing on pages that come by plain HTTP from another machine.
    if (code.current) getSelection()?.selectAllChildren(code.current);
    setCopied(document.execCommand("copy"));
  }
  return (
    <span class="row copyable">
      <code ref={code}>{text}</code>
      <button type="button" class="small" aria-label={`Copy ${what}`} title="Copy" onClick={copy}>
        {copied ? <Check /> : <Copy />}
      </button>
    </span>
  );
}
