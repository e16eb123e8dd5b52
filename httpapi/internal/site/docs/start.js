"use strict";

// Shows the documentation of the API. When the user enters a token at "Authorize", the page loads the document again, because
// the node adds what this user may see.
let token = "";

const reloadDocument = (action, system) => (payload) => {
  const result = action(payload);
  const entered = system.authSelectors.authorized().getIn(["bearer", "value"]) || "";
  if (entered !== token) {
    token = entered;
    system.specActions.download();
  }
  return result;
};

window.ui = SwaggerUIBundle({
  url: "openapi.json",
  dom_id: "#docs",
  deepLinking: true,
  filter: true,
  docExpansion: "list",
  defaultModelsExpandDepth: 0,
  displayRequestDuration: true,
  validatorUrl: null,
  syntaxHighlight: { activated: true, theme: "agate" },
  presets: [SwaggerUIBundle.presets.apis],
  plugins: [() => ({ statePlugins: { auth: { wrapActions: { authorize: reloadDocument, logout: reloadDocument } } } })],
  requestInterceptor: (request) => {
    if (request.loadSpec && token) request.headers = { ...request.headers, Authorization: "Bearer " + token };
    return request;
  },
});
