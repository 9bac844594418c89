// Fills a page in while its survey runs, keeps the chart current, selects records, and sends a change only once.
'use strict';

const WHILE_BUSY_MS = 300;
const FOR_THE_CHART_MS = 4000;

function planRefresh() {
  if (document.querySelector('[data-busy]')) {
    setTimeout(refresh, WHILE_BUSY_MS);
  } else if (document.getElementById('traffic')) {
    setTimeout(refresh, FOR_THE_CHART_MS);
  }
}

async function refresh() {
  const address = new URL(location.href);
  address.searchParams.set('poll', '');
  const html = await fetch(address).then((response) => response.text()).catch(() => '');
  const parts = new DOMParser().parseFromString(html, 'text/html').querySelectorAll('[data-live]');
  if (parts.length === 0) {
    const notice = Object.assign(document.createElement('p'), { className: 'notice bad', role: 'alert' });
    notice.textContent = 'The console no longer answers, so this page is out of date. Reload it.';
    document.getElementById('survey').replaceChildren(notice);
    return;
  }
  const focused = document.activeElement?.id;
  for (const part of parts) {
    const shown = document.getElementById(part.id);
    if (!shown.isEqualNode(part)) {
      keepSelection(shown, part);
      shown.replaceWith(part);
    }
  }
  if (focused && document.activeElement?.id !== focused) {
    document.getElementById(focused)?.focus({ preventScroll: true });
  }
  planRefresh();
}

// A record that has changed has another value, and is no longer the one that was selected.
function keepSelection(shown, part) {
  const selected = new Map([...shown.querySelectorAll('input:checked')].map((box) => [box.name, box.value]));
  for (const box of part.querySelectorAll('[type=checkbox]')) {
    box.checked = selected.get(box.name) === box.value;
  }
}

document.addEventListener('click', ({ target }) => {
  if (target.id === 'choose-all') {
    const boxes = [...target.form.querySelectorAll('[type=checkbox]')];
    const checked = !boxes.every((box) => box.checked);
    boxes.forEach((box) => Object.assign(box, { checked }));
  }
});

// The second click of a double click would be told that the record has changed meanwhile.
document.getElementById('confirm')?.addEventListener('click', (event) => {
  if (event.detail > 1) {
    event.preventDefault();
  }
});

planRefresh();
