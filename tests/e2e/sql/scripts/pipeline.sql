-- Expected rows follow Databricks' documentation.
CREATE TABLE feed (id INT, town STRING, kind STRING, day STRING);
INSERT INTO feed VALUES (1, 'Ely', 'put', '31.01.2024'), (1, 'Rye', 'put', '01.02.2024'), (2, 'Ayr', 'put', '01.01.2024'),
  (3, NULL, 'put', '01.01.2024'), (-4, 'Wem', 'put', '01.01.2024'), (5, 'Bow', 'put', '01.01.2999');

-- COMMAND ----------

-- Definitions in reverse order, with parameters and the older keywords.
SET names.current = open_towns;
CREATE OR REFRESH MATERIALIZED VIEW ${names.current} (CONSTRAINT short EXPECT (length(town) = 3) ON VIOLATION FAIL UPDATE)
CLUSTER BY AUTO AS SELECT * FROM LIVE.towns WHERE __END_AT IS NULL;
APPLY CHANGES INTO LIVE.towns FROM STREAM(LIVE.checked) KEYS (id) APPLY AS DELETE WHEN substr(kind, 0, 1) = "c"
SEQUENCE BY to_date(day, 'dd.MM.yyyy') COLUMNS * EXCEPT (kind, day, _rescued_data) STORED AS SCD TYPE 2;
CREATE INCREMENTAL LIVE TABLE towns (CONSTRAINT positive EXPECT (id > 0) ON VIOLATION DROP ROW,
  CONSTRAINT past EXPECT (to_date(day, 'dd.MM.yyyy') <= current_date()) ON VIOLATION DROP ROW)
TBLPROPERTIES ('pipelines.reset.allowed' = false, delta.enableRowTracking = true);
CREATE TEMPORARY STREAMING LIVE VIEW checked (CONSTRAINT `has a town` EXPECT (town IS NOT NULL) ON VIOLATION DROP ROW)
AS SELECT DISTINCT * FROM STREAM(hop);
CREATE PRIVATE STREAMING TABLE hop SELECT * FROM STREAM feed

-- COMMAND ----------

SELECT * FROM open_towns ORDER BY id;
--> id,town,__START_AT,__END_AT
--> 1,Rye,2024-02-01,
--> 2,Ayr,2024-01-01,
SHOW TABLES LIKE 'hop|towns';
--> database,tableName,isTemporary
--> default,towns,false

-- Deduplication holds across runs, and an aggregate is recomputed without touching the rows that stay.
CREATE TABLE visits AS SELECT * FROM VALUES (1, 'a'), (1, 'a'), (2, NULL) AS v(id, page);
CREATE OR REFRESH STREAMING TABLE pairs AS SELECT DISTINCT id, page FROM STREAM(visits);
CREATE OR REFRESH STREAMING TABLE firsts AS SELECT DISTINCT ON (id) id, page FROM STREAM(visits) WATERMARK id DELAY OF INTERVAL 1 DAY;
CREATE OR REFRESH STREAMING TABLE totals AS SELECT id, count(*) AS n FROM STREAM(visits) GROUP BY id;
INSERT INTO visits VALUES (2, NULL), (2, 'b'), (3, 'c');
CREATE OR REFRESH STREAMING TABLE pairs AS SELECT DISTINCT id, page FROM STREAM(visits);
CREATE OR REFRESH STREAMING TABLE firsts AS SELECT DISTINCT ON (id) id, page FROM STREAM(visits);
CREATE OR REFRESH STREAMING TABLE totals AS SELECT id, count(*) AS n FROM STREAM(visits) GROUP BY id;
SELECT (SELECT count(*) FROM pairs) AS pairs, count(*) AS firsts, count(page) AS pages FROM firsts;
--> pairs,firsts,pages
--> 4,3,2
SELECT id, n, _change_type FROM table_changes('totals', 1) ORDER BY id, n;
--> id,n,_change_type
--> 2,1,delete
--> 2,3,insert
--> 3,1,insert

-- A permanent view keeps the temporary views that it reads, and a materialized view follows its inputs.
CREATE TEMPORARY VIEW late AS SELECT * FROM visits WHERE id > 1;
CREATE VIEW late_ids (n) AS SELECT DISTINCT id FROM late;
DROP VIEW late;
CREATE MATERIALIZED VIEW late_sum (total INT COMMENT 'of ids') AS SELECT sum(n) FROM late_ids;
REFRESH MATERIALIZED VIEW late_sum;
INSERT INTO visits VALUES (4, 'd');
REFRESH MATERIALIZED VIEW late_sum;
SELECT total, (SELECT max(version) FROM (DESCRIBE HISTORY late_sum)) AS version FROM late_sum;
--> total,version
--> 9,1

-- Variables, WITH before a statement, struct fields and schema evolution.
CREATE TABLE hives AS SELECT 1 AS id, named_struct('lane', 'elm', 'plot', 4) AS site;
DECLARE VARIABLE next_plot INT;
SET VAR next_plot = (SELECT max(site.plot) + 1 FROM hives);
WITH moved AS (SELECT 1 AS id, next_plot AS plot, 'wax' AS note)
MERGE WITH SCHEMA EVOLUTION INTO hives t USING moved s ON t.id = s.id
WHEN MATCHED THEN UPDATE SET t.site.plot = s.plot, note = s.note;
CREATE OR REPLACE TABLE hives AS SELECT site.lane, site.plot, note, next_plot FROM hives;
SELECT * FROM hives;
--> lane,plot,note,next_plot
--> elm,5,wax,5

CREATE OR REFRESH STREAMING TABLE dated (id INT, __START_AT TIMESTAMP, __END_AT TIMESTAMP);
CREATE FLOW f AS AUTO CDC INTO dated FROM SNAPSHOT (SELECT 1 AS id) KEYS (id) STORED AS SCD TYPE 2;
SELECT __START_AT > TIMESTAMP '2020-01-01 00:00:00' AS is_dated FROM dated;
--> is_dated
--> true
