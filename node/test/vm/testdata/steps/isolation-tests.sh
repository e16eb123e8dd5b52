# The guest has no Docker, and a real Landlock instead of an imitated one. The other tests cover
# --task-user; each platform of TestIsolation takes minutes here.
go_test isolation -test.skip 'TestIsolation/(container|Landlock|account)'
