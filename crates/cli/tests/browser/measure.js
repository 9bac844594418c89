// Measures the page as the browser has drawn it.
/* exported measure */

function measure() {
  const root = document.documentElement;
  const texts = visibleTexts().map(({ element, text, color }) => ({ text, ratio: contrast(color, background(element)) }));
  return {
    width: root.scrollWidth,
    height: Math.ceil(root.getBoundingClientRect().height),
    brightness: luminance(background(document.body)),
    texts: texts.length,
    faintest: texts.sort((one, other) => one.ratio - other.ratio)[0],
    outgrown: [...document.querySelectorAll('header, section, fieldset, .notice, .totals li')]
      .filter((box) => box.scrollWidth > box.clientWidth)
      .map((box) => box.innerText.slice(0, 60)),
    broken: [...document.querySelectorAll('td')].flatMap(brokenWords),
  };
}

function visibleTexts() {
  return [...document.querySelectorAll('body *')].filter((element) => element.checkVisibility()).flatMap((element) => {
    const own = [...element.childNodes].filter((node) => node.nodeType === Node.TEXT_NODE).map((node) => node.data);
    const text = element.matches('input, select, textarea') ? element.value : own.join('').trim();
    return [
      { element, text, color: getComputedStyle(element).color },
      { element, text: element.placeholder, color: getComputedStyle(element, '::placeholder').color },
    ].filter(({ text }) => text);
  });
}

// The ordinary words of a cell that stand on two lines.
function brokenWords(parent) {
  return [...parent.childNodes].flatMap((node) => {
    if (node.nodeType !== Node.TEXT_NODE) {
      return brokenWords(node);
    }
    const range = new Range();
    range.selectNode(node);
    const lines = new Set([...range.getClientRects()].filter(({ width }) => width > 0).map(({ top }) => top));
    return /^\w{1,8}$/.test(node.data.trim()) && lines.size > 1 ? [node.data] : [];
  });
}

function background(element) {
  if (element === null) {
    const probe = document.body.appendChild(document.createElement('span'));
    probe.style.color = 'Canvas';
    const { color } = getComputedStyle(probe);
    probe.remove();
    return color;
  }
  const color = getComputedStyle(element).backgroundColor;
  return color === 'rgba(0, 0, 0, 0)' ? background(element.parentElement) : color;
}

// WCAG 2.2, "contrast ratio" and "relative luminance".
function contrast(...colors) {
  const values = colors.map((color) => luminance(color) + 0.05);
  return Math.max(...values) / Math.min(...values);
}

function luminance(color) {
  if (!color.startsWith('rgb(')) {
    throw new Error(`${color} is not an opaque color`);
  }
  const linear = (value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4);
  const [red, green, blue] = color.match(/\d+/g).map((value) => linear(value / 255));
  return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
}
