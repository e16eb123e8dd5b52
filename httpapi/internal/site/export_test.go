package site

// These are for the tests, which use the whole API and so are in a package of their own.

const KeptClients = keptClients

var AcceptsGzip = acceptsGzip
var InlineScript = inlineScript
var LoadDashboard = loadDashboard
var TagOf = tagOf
