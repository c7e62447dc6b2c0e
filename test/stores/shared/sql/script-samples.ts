// Strings of several statements. Each mentions a transaction command, and is valid on its database.
import type { ScriptDialect } from '../../../../src/stores/shared/sql/guard/scripts.js'

export const ENDING_SCRIPTS: Record<ScriptDialect, readonly string[]> = {
  postgres: [
    'select 1;\nCOMMIT;',
    '; end',
    'select 1; /* undo */ abort',
    'savepoint a; rollback to a; rollback',
    'select 1; commit and chain',
    String.raw`select 'c:\'; commit; select 'x'`,
    String.raw`select name'c:\'; commit; select 'x'`,
    'select 1 as a$b$; commit; select 2 as c$b$',
    "select 1 /* /* nested */ ' */; commit; select 'x'",
    "select 1 -- it's\n; commit; select 'x'",
    'select 5 # 3; commit',
    'create function pg_temp.nothing() returns void language sql begin atomic end; end',
    'create function pg_temp.two() returns int language sql begin atomic select 2; end; end',
  ],
  mysql: [
    'select 1;\nCOMMIT;',
    'select 1; begin',
    'select 1; start transaction read write',
    'savepoint a; rollback to a; rollback',
    String.raw`select 'it\'s'; commit; select 'x'`,
    "select 1 # it's\n; commit; select 'x'",
    'select 1 /* /* */; commit',
    'select 1--1; commit',
    'select 1 as `c:\\`; commit',
    'select 1; /*!50000 commit */',
  ],
}

export const HARMLESS_SCRIPTS: Record<ScriptDialect, readonly string[]> = {
  postgres: [
    "select 'a; commit'; select 'it''s; end'",
    String.raw`select E'it''s \'; commit', 'c:\', '; rollback'`,
    'select 1 as "; commit"; -- ; commit\n select 2 /* /* nested */ ; rollback */;',
    'do $$ begin perform 1; begin perform 2; end; end $$; do $körper$ begin perform $$;$$; end $körper$',
    'create or replace function pg_temp.one() returns int language sql begin atomic select 2; select case when true then 1 end; end; select 1',
    'savepoint a; select 1; rollback to savepoint a; release a',
    'select 1; create temporary table scratch (n int) on commit drop',
  ],
  mysql: [
    String.raw`select 'it\'s; commit', "a \"; commit", 'it''s; begin'; select 1`,
    'select 1 as `; commit`; -- ; commit\n select 2 /* ; rollback */ # ; commit',
    'savepoint a; select 1; rollback to savepoint a',
  ],
}
