-- The time on Redis's own clock, in milliseconds: as text, and as a number.
local time = redis.call('TIME')
local shown = time[1] .. string.sub('00000' .. time[2], -6, -4)
local now = tonumber(shown)
