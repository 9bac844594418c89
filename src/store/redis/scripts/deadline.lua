-- ARGV begins with a nonce, which leads the answer: the caller knows by it whose answer this is. Then comes a moment on Redis's clock
-- after which the operation does nothing: its caller has given it up by then, and may have told its client so.
local nonce = ARGV[1]
if now > tonumber(ARGV[2]) then
    return { nonce, shown, 'late' }
end
