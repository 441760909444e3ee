-- Writes the `items` of an export.
--- @uses bullmq.lua: args
--- @uses write-items.lua: write_items

write_items(args.items)
