/* global document, location, mermaid, MutationObserver */
// Draws the diagrams in the colours of the theme. The script of mdbook-mermaid looks for buttons that mdBook 0.5 has renamed.
(() => {
  const page = document.documentElement;
  const theme = () => (page.matches(".ayu, .coal, .navy") ? "dark" : "neutral");
  const drawn = theme();
  mermaid.initialize({ startOnLoad: true, theme: drawn });
  if (document.querySelector(".mermaid")) {
    new MutationObserver(() => theme() === drawn || location.reload()).observe(page, { attributeFilter: ["class"] });
  }
})();
