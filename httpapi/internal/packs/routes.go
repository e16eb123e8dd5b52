// Package packs installs and removes packs, and sets their environment variables.
package packs

import (
	"slices"

	"pytasks/httpapi/auth"
	"pytasks/httpapi/internal/admit"
	"pytasks/httpapi/internal/rest"
	"pytasks/httpapi/openapi"
	"pytasks/httpapi/wire"
)

// API serves packs and their environment variables.
type API struct {
	Packs        Packs
	Env          Env
	Environments Environments // may be nil
	Planner      *admit.Planner
	MaxPack      int64 // the largest archive, in bytes
}

// Routes returns the operations of this package.
func (a *API) Routes() []rest.Route {
	return []rest.Route{
		{
			Method: "GET", Pattern: "/packs", Needs: rest.TokenOrRead, Handle: a.packs, CatchUp: true,
			ID: "listPacks", Summary: "List the packs of the cluster, and the nodes that have them",
			Answer: wire.PackList{},
		},
		{
			Method: "POST", Pattern: "/packs", Needs: auth.PacksWrite, NoLog: true, Handle: a.installPack, SendsScripts: true,
			OtherBodies: archiveTypes,
			ID:          "installPack", Summary: "Install a pack: send an archive, or JSON with the URL or the name of a pack",
			Doc: "The installation continues if the connection ends; repeat the request to get its outcome. With " +
				"`Accept: application/x-ndjson`, a slow one has the status 200 and sends empty lines. " +
				"Its last line is the pack, or an error with its `status`.",
			Params: installParams, Body: wire.PackFrom{}, Answer: wire.Pack{}, OrLines: true, Errors: packErrors,
		},
		{
			Method: "GET", Pattern: "/packs/:name", Needs: rest.TokenOrSubmit, Handle: a.pack,
			ID: "getPack", Summary: "Get a pack and the JSON Schema of its task types",
			Doc:    "Callers who may read everything also see its releases and nodes.",
			Params: []openapi.Param{releaseParam}, Answer: wire.Pack{}, Errors: rest.Codes(wire.CodeNotFound),
		},
		{
			Method: "GET", Pattern: "/packs/:name/releases/:release/archive", Needs: auth.PacksWrite, Handle: a.archive,
			CatchUp: true,
			ID:      "getPackArchive", Summary: "Download the code of a release, as a zip or tar.gz file",
			Answer: rest.AnyFile, Errors: rest.Codes(rest.ReadErrors, wire.CodeNotFound, "no_blob", wire.CodeDiskFull),
			OtherAnswers: []openapi.Answer{
				{Status: 206, Doc: "The part of the archive that the Range header asks for."},
				{Status: 416, Doc: "The archive does not have the part that the Range header asks for."},
			},
		},
		{
			Method: "DELETE", Pattern: "/packs/:name", Needs: auth.PacksWrite, Handle: a.removePack,
			ID: "removePack", Summary: "Remove a pack; with ?force=true, unfinished tasks that need it fail",
			Doc:    "Without the `tasks:write` scope, this removes only your own releases, and no task of another user fails.",
			Params: removeParams, Answer: wire.Done{}, Errors: packErrors,
		},
		{
			Method: "POST", Pattern: "/packs/:name/rollback", Needs: auth.PacksWrite, Handle: a.rollBackPack,
			ID: "rollBackPack", Summary: "Run new tasks on the previous release of a pack, or on ?release=",
			Params: []openapi.Param{releaseParam}, Answer: wire.Pack{}, Errors: packErrors,
		},
		{
			Method: "POST", Pattern: "/environments/check", Needs: auth.PacksWrite, Handle: a.checkEnvironment, SendsScripts: true,
			ID: "checkEnvironment", Summary: "Find out which of a caller's Python packages the cluster lacks",
			Doc:  "If the disk is too full for them, this removes the caller's scripts with packages that no task needs.",
			Body: wire.EnvironmentParts{}, Answer: wire.MissingParts{}, Errors: packErrors,
		},
		{
			Method: "POST", Pattern: "/environments/parts", Needs: auth.PacksWrite, Handle: a.uploadPart, SendsScripts: true,
			ID: "uploadEnvironmentPart", Summary: "Upload one Python package as a tar file, or one of its large files",
			Doc: "The body is compressed with gzip, or as RFC 1951 describes if its type is application/deflate. The answer " +
				"describes the content. That is deleted an hour after the last check that has it, unless a pack lists it.",
			Body: rest.AnyFile, Answer: wire.EnvironmentPart{}, Errors: rest.Codes(packErrors, wire.CodeUploadQuota),
		},
		{
			Method: "GET", Pattern: "/env", Needs: auth.PacksWrite, Handle: a.env, CatchUp: true,
			ID: "listEnv", Summary: "List the environment variables for tasks, without their values",
			Answer: wire.EnvList{},
		},
		{
			Method: "POST", Pattern: "/env", Needs: auth.PacksWrite, Handle: rest.WithBody(a.setEnv),
			ID: "setEnv", Summary: "Set an environment variable for the tasks of a pack that declare it",
			Body: envChange{}, Answer: wire.Done{},
			Errors: rest.Codes(rest.BodyErrors, rest.WriteErrors, wire.CodeInvalid, "upgrade_needed"),
		},
		{
			Method: "DELETE", Pattern: "/env/:name", Needs: auth.PacksWrite, Handle: a.removeEnv,
			ID: "removeEnv", Summary: "Remove an environment variable for tasks",
			Doc:    "Without the `tasks:write` scope, this removes only the values that you have set.",
			Params: []openapi.Param{envPackParam}, Answer: wire.Done{},
			Errors: rest.Codes(rest.WriteErrors, wire.CodeNotFound, "upgrade_needed"),
		},
	}
}

// Error codes that several routes share.
var packErrors = slices.Concat(rest.BodyErrors, rest.ReadErrors, rest.WriteErrors, []string{
	wire.CodeNotFound, wire.CodeBadPack, "pack_busy", wire.CodeDiskFull, "conflict", "upgrade_needed",
})

// The parameters of the routes.
var (
	releaseParam  = rest.Text("release", "One of the pack's releases.")
	installParams = []openapi.Param{
		rest.Text("name", "The name to give the pack in an archive."),
		rest.InQuery("sha256", "Expected hash of the archive.", `{"type":"string","pattern":"^[0-9a-fA-F]{64}$"}`),
	}
	envPackParam = rest.Text("pack", "Remove the variable only for this pack.")
	removeParams = []openapi.Param{
		releaseParam,
		rest.Flag("force", "Remove the pack even if unfinished tasks need it. These tasks fail."),
	}
)
