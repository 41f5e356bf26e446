INSERT INTO dlm.meta VALUES (1, 5, 0) ON CONFLICT DO NOTHING;
UPDATE dlm.meta SET version = 5 WHERE id = 1 AND version < 5;
