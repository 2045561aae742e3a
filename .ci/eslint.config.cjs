module.exports = [
  require("@eslint/js").configs.recommended,
  { files: ["src/**/*.js"], languageOptions: { globals: require("globals").browser } },
];
