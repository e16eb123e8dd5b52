// Package site serves what is not JSON: web pages, descriptions of the API, and the Python client.
package site

import (
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// Answers that are neither a success nor a wire.Error.
var notModified = []openapi.Answer{{
	Status: 304, Doc: "The content has not changed since the ETag in If-None-Match.",
}}

// siteAPI serves the dashboard, the OpenAPI document and the Python client.
type siteAPI struct {
	catalog   admit.Catalog
	describer describer
	clients   clients
}

// New returns the site of a node with this version.
func New(catalog admit.Catalog, version string) *siteAPI {
	return &siteAPI{catalog: catalog, clients: clients{catalog: catalog, program: version}}
}

// Routes returns the operations of this package.
func (a *siteAPI) Routes() []rest.Route {
	return []rest.Route{
		{
			Method: "GET", Pattern: "/", Needs: rest.Public, NoLog: true, Handle: dashboardPage,
			ID: "dashboard", Summary: "The dashboard, a web page", Answer: rest.HTML, OtherAnswers: notModified,
		},
		{
			Method: "GET", Pattern: "/ui/:version/*file", Needs: rest.Public, NoLog: true, Handle: dashboardFile,
			ID: "dashboardFile", Summary: "Get a file of the dashboard", Answer: rest.AnyFile,
			OtherAnswers: notModified, Errors: rest.Codes(wire.CodeNoPath),
		},
		{
			Method: "GET", Pattern: "/docs", Needs: rest.Public, NoLog: true, Handle: docsPage,
			ID: "docsPage", Summary: "This documentation as a web page", Answer: rest.HTML, OtherAnswers: notModified,
		},
		{
			Method: "GET", Pattern: "/docs/:file", Needs: rest.Public, NoLog: true, Handle: docsFile,
			ID: "docsFile", Summary: "Get a file of this page", Answer: rest.AnyFile,
			OtherAnswers: notModified, Errors: rest.Codes(wire.CodeNoPath),
		},
		{
			Method: "GET", Pattern: "/openapi.json", Needs: rest.Public, NoLog: true, Handle: a.openAPI,
			ID: "getOpenAPI", Summary: "Get this documentation as OpenAPI 3.1",
			Doc:    "Callers who may see the task types get an operation for each of them.",
			Answer: wire.Object{}, OtherAnswers: notModified,
		},
		{
			Method: "GET", Pattern: "/swagger.json", Needs: rest.Public, NoLog: true, Handle: a.swagger,
			ID: "getSwagger", Summary: "Get this documentation as Swagger 2.0, for older clients",
			Answer: wire.Object{}, OtherAnswers: notModified,
		},
		{
			Method: "GET", Pattern: "/simple/", Needs: rest.Public, NoLog: true, Handle: packageList,
			ID: "listPackages", Summary: "Get a package index for pip, which contains the Python client",
			Answer: rest.HTML, OtherAnswers: notModified,
		},
		{
			Method: "GET", Pattern: "/simple/pytasks/", Needs: rest.Public, NoLog: true, Handle: a.packageIndex,
			ID: "getPackage", Summary: "Get a page with a link to the Python client",
			Doc: "With a token, the package describes the task types to editors and type checkers. " +
				"The token can be the password of HTTP Basic.",
			Answer: rest.HTML, OtherAnswers: notModified,
		},
		{
			Method: "GET", Pattern: "/simple/pytasks/:file", Needs: rest.Public, NoLog: true, Handle: a.packageFile,
			ID: "getPackageFile", Summary: "Download the Python client",
			Doc:    "`" + latestWheel + "` is the newest package, and `" + latestStubs + "` describes the task types.",
			Answer: rest.AnyFile, OtherAnswers: notModified,
			Errors: rest.Codes(wire.CodeToken, "no_keys", wire.CodeForbidden, wire.CodeTimeout, wire.CodeNotFound),
		},
	}
}
