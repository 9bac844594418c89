// `make lint` finds these packages through NODE_PATH.
const js = require("@eslint/js");
const globals = require("globals");

module.exports = [
  js.configs.recommended,
  { languageOptions: { globals: globals.node }, rules: { "no-unused-vars": ["error", { argsIgnorePattern: "^_" }] } },
  { files: ["crates/operate/console/assets/*.js", "crates/cli/tests/browser/*.js"], languageOptions: { globals: globals.browser, sourceType: "script" } },
];
