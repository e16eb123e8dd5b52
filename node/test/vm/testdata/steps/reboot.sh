wait_ready
expect_file
expect "$(call report.main.user)" '"pytasks"'
expect "$(call native/native.py 'text=<b>')" "$escaped"
echo 'the node starts by itself, with its tasks, files, packs and environments'
