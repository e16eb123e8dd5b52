package cron

import (
	"testing"

	"pytasks/taskpacks"
)

func TestNormalize(t *testing.T) {
	for text, want := range map[string]taskpacks.Schedule{
		"@every 90m":                      {Cron: "@every 90m"},
		"@EVERY 10M":                      {Cron: "@EVERY 10M"},
		"@every 1d":                       {Cron: "@every 24h"},
		"@every PT90S":                    {Cron: "@every 1m30s"},
		"@every 2 weeks":                  {Cron: "@every 336h"},
		"CRON_TZ=Europe/Berlin 0 3 * * *": {Cron: "0 3 * * *", Timezone: "Europe/Berlin"},
		"TZ=\"Asia/Tokyo\"\r\n@Daily":     {Cron: "@daily", Timezone: "Asia/Tokyo"},
		"TZ=Nowhere 0 3 * * *":            {Cron: "TZ=Nowhere 0 3 * * *"},
	} {
		got := taskpacks.Schedule{Cron: text}
		if Normalize(&got); got != want {
			t.Errorf("%q: got %+v, want %+v", text, got, want)
		}
	}
}
