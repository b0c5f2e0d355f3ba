-- The tables that match a condition, with those below and above them, as the JSON of a `ServerCatalog`.
-- It needs no privilege, and locks none of them. Arrays have the order of the fields in catalog.rs.
with recursive
below(oid) as (
    select c.oid from pg_class c join pg_namespace n on n.oid = c.relnamespace
     where c.relkind in ('r', 'p', 'v', 'm', 'f') and (:condition)
    union
    select unnest(array(select inhrelid from pg_inherits where inhparent = below.oid)) from below),
family(oid) as (
    -- As an array, so that the planner does not multiply its guesses.
    select unnest(array(table below))
    union
    select unnest(array(select inhparent from pg_inherits where inhrelid = family.oid)) from family),
types(oid) as (
    select atttypid from pg_attribute where attrelid = any (array(table family)) and attnum > 0
    union
    select (select typbasetype from pg_type t where t.oid = types.oid) from types)
select json_build_array(
    array(
        select json_build_array(p.oid::int8, p.xmin, pubname, puballtables, pubviaroot,
                   pubinsert and pubupdate and pubdelete and pubtruncate, pubupdate or pubdelete,
                   to_json(p) ->> 'pubgencols' is not distinct from 's')
          from pg_publication p order by p.oid),
    (select coalesce(json_object_agg(c.oid, json_build_array(
                json_build_array((select nspname from pg_namespace n where n.oid = relnamespace), relname),
                relkind, relpersistence = 'p', relispartition, relreplident = 'f', relfilenode::int8,
                relkind = 'p' and not exists (select from pg_index where indrelid = c.oid and indisprimary and indimmediate),
                relreplident = 'd',
                case when relispartition then '{}' else
                    array(select unnest(indkey[:indnkeyatts - 1]) from pg_index
                           where indrelid = c.oid and indisprimary and indimmediate and indisvalid)
                end,
                array(select json_build_array(inhparent::int8, i.xmin, inhdetachpending)
                        from pg_inherits i where inhrelid = c.oid order by inhseqno),
                array(select json_build_array(prpubid::int8, r.oid, prqual is not null, prattrs is not null, false)
                        from pg_publication_rel r where prrelid = c.oid
                      union all
                      -- The dependency's row shows whether the table has been in another schema.
                      select json_build_array(pnpubid::int8, concat(s.oid, ' ', d.xmin), false, false, true)
                        from pg_publication_namespace s, pg_depend d
                       where pnnspid = relnamespace and classid = 'pg_class'::regclass and objid = c.oid
                         and refclassid = 'pg_namespace'::regclass),
                array(select json_build_array(attname, attnum, atttypid::int8, atttypmod, attgenerated, attnotnull, a.xmin)
                        from pg_attribute a where attrelid = c.oid and attnum > 0 and not attisdropped order by attnum))), '{}')
       from pg_class c where c.oid = any (array(table family)) and relpersistence <> 't'),
    (select coalesce(json_object_agg(t.oid, json_build_array(
                typname, typnamespace = 'pg_catalog'::regnamespace, typbasetype::int8, typtypmod,
                case when typtype = 'e' then
                    array(select json_build_array(enumlabel, concat(e.oid, ' ', e.xmin))
                            from pg_enum e where enumtypid = t.oid order by enumsortorder)
                end)), '{}')
       from pg_type t where t.oid = any (array(table types))),
    current_setting('server_version_num')::int / 10000,
    scale(0::money::numeric))
