-- Runs `operation`, the function above, with the arguments that follow the deadline.
--
-- Numbers are answered as text: Webdis 0.1.9 writes beyond its buffer for an integer within an array.
local answer = operation({ unpack(ARGV, 3) })
if answer.err then
    return answer
end
return { nonce, shown, unpack(answer) }
