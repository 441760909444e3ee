-- Removes the first batch from the journal, unless another import has, and gives BullMQ the items that are `staying`.
-- `links` has the keys of each moved child and of its parent.
--- @uses bullmq.lua: args, call, frozen
--- @uses write-items.lua: write_items

local journal, start = frozen(args.queue, "journal"), '{"id":"' .. args.batchId .. '"'
if string.sub(call("LINDEX", journal, 0) or "", 1, #start) ~= start then return end
write_items(args.staying)
for _, link in ipairs(args.links) do
  call("SREM", link.parent .. ":dependencies", link.child)
  if call("EXISTS", link.parent) == 0 then call("HDEL", link.parent .. ":processed", link.child) end
end
call("LTRIM", journal, 1, -1)
