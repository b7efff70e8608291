UPDATE orders SET state = $1, fence = $2 WHERE id = $3 AND fence <= $2 AND $2 > 0;
