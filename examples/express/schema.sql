create table products (id text primary key, cents int not null, stock int not null);

create table orders (
  id uuid primary key default gen_random_uuid(),
  customer text not null,
  product text not null references products,
  cents int not null,
  status text not null default 'pending',
  created_at timestamptz not null default now()
);

insert into products values ('tea', 350, 100);
