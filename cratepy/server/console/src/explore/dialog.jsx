// Shows details above the results, which keep their place on the page.
import { useLayoutEffect, useRef } from "preact/hooks";

/** `name` says what the dialog shows, such as "trace". The URL decides whether it is open, so Esc only asks to close. */
export function Dialog({ name, title, actions, onClose, children }) {
  const dialog = useRef();
  useLayoutEffect(() => {
    const element = dialog.current;
    element.showModal();
    return () => element.close(); // That returns the focus to the button that has opened the dialog.
  }, []);
  function onCancel(event) {
    event.preventDefault();
    onClose();
  }
  // The browser itself would close both dialogs of a link at once.
  const onKeyDown = (event) => event.key == "Escape" && onCancel(event);
  return (
    <dialog ref={dialog} class={name} aria-labelledby={`${name}-title`} onCancel={onCancel} onKeyDown={onKeyDown}>
      <div class="bar">
        <h2 id={`${name}-title`}>{title}</h2>
        {actions}
        <button autofocus onClick={onClose}>
          Close {name}
        </button>
      </div>
      {children}
    </dialog>
  );
}
