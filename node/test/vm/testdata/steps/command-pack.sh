pytasks pack install /payload/report
expect "$(call report.main.user)" '"pytasks"'
echo "a pack's own program runs from the data directory"
