# The rules for JavaScript that .ci/lint-scripts applies. They work with ESLint 6.4 of Debian 12.
root: true
extends: eslint:recommended
env: {browser: true, es2020: true}
parserOptions: {ecmaVersion: 2022, sourceType: module}
# Browsers got these after that version of ESLint.
globals: {CompressionStream: readonly, TextDecoderStream: readonly, structuredClone: readonly}
rules:
  eqeqeq: [error, smart]
  no-var: error
  prefer-const: error
  no-dupe-class-members: "off" # takes all #private methods for the same one
  require-atomic-updates: "off" # has so many false alarms that later versions do not recommend it
