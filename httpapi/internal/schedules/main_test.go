package schedules_test

import (
	"testing"

	"pytasks/httpapi/internal/apitest"
)

func TestMain(m *testing.M) { apitest.Main(m) }
