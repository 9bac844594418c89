// Keeps a page current, selects records, and sends a change only once.
'use strict';

const WHILE_BUSY_MS = 300;
const WHILE_FOLLOWING_MS = 4000;

// The newest version of the page, while ticked rows keep it from being shown.
let heldBack = null;

// The ticks from before the page was left, until they are back. A browser's own memory goes by position.
let ticksToRestore = history.state?.ticks ?? [];

// Names a record and its state, so a record that has changed gets no tick back.
const identity = (box) => box.name + box.value;

function planRefresh(page) {
  if (page.querySelector('[data-busy]')) {
    setTimeout(refresh, WHILE_BUSY_MS);
  } else if (page.querySelector('[data-follows]')) {
    setTimeout(refresh, WHILE_FOLLOWING_MS);
  }
}

async function refresh() {
  const address = new URL(location.href);
  address.searchParams.set('poll', '');
  const html = await fetch(address).then((response) => response.text()).catch(() => '');
  const page = new DOMParser().parseFromString(html, 'text/html');
  if (!page.querySelector('[data-live]')) {
    const notice = Object.assign(document.createElement('p'), { className: 'notice bad', role: 'alert' });
    notice.textContent = 'The console no longer answers, so this page is out of date. Reload it.';
    document.getElementById('survey').replaceChildren(notice);
    heldBack = null;
    return;
  }
  planRefresh(page);
  show(page);
}

// While a row is ticked, the parts above the list hold still too, because their height changes.
function show(page) {
  const isHeld = document.querySelector('.records input:checked') !== null;
  heldBack = isHeld ? page : null;
  document.getElementById('news')?.replaceChildren(isHeld ? news(page) : '');
  if (isHeld) {
    finishCount(page);
  }

  const focused = document.activeElement?.id;
  for (const part of page.querySelectorAll(isHeld ? '#traffic' : '[data-live]')) {
    const shown = document.getElementById(part.id);
    if (!shown.isEqualNode(part)) {
      shown.replaceWith(part);
    }
  }
  restoreTicks();
  if (focused && document.activeElement?.id !== focused) {
    document.getElementById(focused)?.focus({ preventScroll: true });
  }
}

// A count that is under way goes on in the room that it has, or it would look hung.
function finishCount(page) {
  const shown = document.getElementById('survey');
  if (shown.querySelector('[data-busy]')) {
    const survey = page.getElementById('survey').cloneNode(true);
    const height = `${shown.getBoundingClientRect().height}px`;
    shown.replaceWith(survey);
    Object.assign(survey.style, { height, overflow: 'auto' });
  }
}

// Says what a list that holds still doesn't show.
function news(page) {
  const failure = page.querySelector('#survey .notice strong');
  if (failure) {
    return `${failure.textContent}.`;
  }
  const count = (root) => root.querySelector('.count')?.textContent ?? '0 records';
  const rows = (root) => [...root.querySelectorAll('.records input')].map(identity).join();
  if (count(page) === count(document) && rows(page) === rows(document)) {
    return '';
  }
  return `The list has changed, and has ${count(page)}. Untick all rows to see it.`;
}

// The first tick holds the list still, so all wait for rows that a count may yet bring.
function restoreTicks() {
  const boxes = [...document.querySelectorAll('.records input')].filter((box) => ticksToRestore.includes(identity(box)));
  if (boxes.length === ticksToRestore.length || !document.querySelector('[data-busy]')) {
    boxes.forEach((box) => Object.assign(box, { checked: true }));
    ticksToRestore = [];
  }
}

function noteTicks() {
  ticksToRestore = [];
  history.replaceState({ ticks: [...document.querySelectorAll('.records input:checked')].map(identity) }, '');
  if (heldBack) {
    show(heldBack);
  }
}

document.addEventListener('change', ({ target }) => {
  if (target.matches('.records input')) {
    noteTicks();
  }
});

document.addEventListener('click', ({ target }) => {
  if (target.id === 'choose-all') {
    const boxes = [...target.form.querySelectorAll('[type=checkbox]')];
    const checked = !boxes.every((box) => box.checked);
    boxes.forEach((box) => Object.assign(box, { checked }));
    noteTicks();
  }
});

// The second click of a double click would be told that the record has changed meanwhile.
document.getElementById('confirm')?.addEventListener('click', (event) => {
  if (event.detail > 1) {
    event.preventDefault();
  }
});

restoreTicks();
planRefresh(document);
