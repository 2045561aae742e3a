<?php
// Counts visits in one session and prints each count. Arguments: the session ID and the number of visits.

set_error_handler(fn ($level, $message) => throw new ErrorException($message));

$counts = [];
for ($visit = 0; $visit < $argv[2]; $visit++) {
    session_id($argv[1]);
    session_start();
    $counts[] = $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
    session_write_close();
}
echo json_encode($counts);
