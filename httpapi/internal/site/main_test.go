package site_test

import (
	"testing"

	"pytasks/httpapi/internal/test/apitest"
)

func TestMain(m *testing.M) { apitest.Main(m) }
