mod database;
mod translation;
mod versions;
