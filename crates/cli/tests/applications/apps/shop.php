<?php
// The payments of wsgi_shop.py, for PHP-FPM.

if ($_SERVER['REQUEST_URI'] === '/healthz') {
    exit;
}

file_put_contents('ledger', $_SERVER['HTTP_IDEMPOTENCY_KEY'] . "\n", FILE_APPEND);

usleep(50000);
while (file_exists('hold')) {
    usleep(10000);
}
http_response_code(201);
