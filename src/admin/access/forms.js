// Sends the login's and the logout's form with the header that only holdfast's own pages can set. Without TLS, a browser
// does not say where a form is from, and a proxy may hide the host that `Origin` would be compared with.

/** @param {HTMLFormElement} form */
async function send(form) {
  const body = new URLSearchParams([...new FormData(form)].map(([name, value]) => [name, String(value)]));
  const response = await fetch(form.action, { method: "POST", headers: { "Holdfast-Page": "1" }, body });
  if (response.redirected) return location.assign(response.url);
  const refusal = new DOMParser().parseFromString(await response.text(), "text/html").querySelector("main");
  if (!refusal) throw new Error("the answer is no page");
  // The refusal's own address is relative to another page.
  refusal.querySelector("form")?.setAttribute("action", form.action);
  document.querySelector("main")?.replaceWith(refusal);
}

document.addEventListener("submit", (event) => {
  const form = event.target;
  if (isSecureContext || !(form instanceof HTMLFormElement) || !/\/log(in|out)$/.test(form.action)) return;
  event.preventDefault();
  // The browser then shows what is wrong.
  send(form).catch(() => form.submit());
});
